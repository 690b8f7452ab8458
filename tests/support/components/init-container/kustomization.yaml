# For deploy/server: runs Consul itself as PID 1. convene prepares the start in an init container,
# and handles the shutdown in a preStop hook. List this component last, because it copies the
# environment variables that the others give the agent.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - op: replace
        path: /spec/template/spec/initContainers/0/args
        value: [init, --install=/shared, --, consul, agent, -server, -data-dir=/consul/data, -config-dir=/consul/config]
      - op: copy
        from: /spec/template/spec/containers/0/env
        path: /spec/template/spec/initContainers/0/env
      - op: add
        path: /spec/template/spec/initContainers/0/volumeMounts/-
        value: {name: data, mountPath: /consul/data}
      - op: add
        path: /spec/template/spec/initContainers/0/volumeMounts/-
        value: {name: config, mountPath: /consul/config, readOnly: true}
      - op: replace
        path: /spec/template/spec/containers/0/command
        value: [consul, agent, -server, -data-dir=/consul/data, -config-dir=/consul/config, -config-file=/consul/data/convene/agent.json]
      - op: remove
        path: /spec/template/spec/containers/0/args
      # Use exec probes, because convene exits before Consul starts and cannot serve HTTP probes.
      - op: replace
        path: /spec/template/spec/containers/0/livenessProbe
        value: {exec: {command: [/convene/convene, check, live]}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
      - op: replace
        path: /spec/template/spec/containers/0/readinessProbe
        value: {exec: {command: [/convene/convene, check, ready]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 15}
      - op: add
        path: /spec/template/spec/containers/0/lifecycle
        value: {preStop: {exec: {command: [/convene/convene, leave]}}}
  # Only `convene run`, the hook and the Consul CLI need these.
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: consul-server}
      spec:
        template:
          spec:
            initContainers:
              - name: convene
                env:
                  - {name: CONVENE_PROBE_PORT, $patch: delete}
                  - {name: CONVENE_GRACE_PERIOD, $patch: delete}
                  - {name: CONVENE_WITHDRAW, $patch: delete}
                  - {name: CONSUL_HTTP_ADDR, $patch: delete}
                  - {name: CONSUL_CACERT, $patch: delete}
