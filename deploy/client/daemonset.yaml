# Generated from deploy/templates by `make reference`, which overwrites any edits.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: consul-client
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/name: consul
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: client}
  template:
    metadata:
      # Without enable-ds-eviction, the cluster autoscaler would evict a client that is in use.
      labels:
        app.kubernetes.io/component: client
        app.kubernetes.io/name: consul
      annotations:
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
        kubectl.kubernetes.io/default-container: consul
    spec:
      # A client needs up to 4 s to leave the cluster.
      terminationGracePeriodSeconds: 30
      # Clients do not use the Kubernetes API: they find the servers by DNS.
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 1000
        runAsGroup: 1000
        runAsNonRoot: true
        runAsUser: 100
        seccompProfile:
          type: RuntimeDefault
      # A Pod cannot start on a Windows node, which would block rollouts.
      nodeSelector:
        kubernetes.io/os: linux
      tolerations:
        - operator: Exists
      initContainers:
        - name: convene
          args: [install, /shared]
          image: convene
          resources:
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: convene, mountPath: /shared}
      containers:
        - name: consul
          image: hashicorp/consul
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          command: [/convene/convene, run, --]
          args:
            - consul
            - agent
            - -node=$(NODE_NAME)
            - -data-dir=/consul/data
            - -config-dir=/consul/config
          env:
            # The client's node name in Consul. convene derives the node ID from it, so Consul
            # treats the next Pod on this node as the same client.
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # Keep this equal to terminationGracePeriodSeconds, which clients cannot read from the
            # Kubernetes API.
            - {name: CONVENE_GRACE_PERIOD, value: 30s}
          ports:
            - {name: http, containerPort: 8500, hostPort: 8500}
            - {name: serf-lan, containerPort: 8301}
            - {name: serf-lan-udp, containerPort: 8301, protocol: UDP}
            - {name: convene, containerPort: 8510}
          terminationMessagePolicy: FallbackToLogsOnError
          livenessProbe: {httpGet: {path: /live, port: 8510}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # A rollout replaces all unready clients at once. So a client that has joined stays Ready
          # for an hour without a leader.
          readinessProbe: {httpGet: {path: /joined, port: 8510}, periodSeconds: 3, timeoutSeconds: 5, failureThreshold: 1200}
          volumeMounts:
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
      volumes:
        # Keep this volume first: kustomize components add their files to it by index.
        - name: config
          projected:
            sources:
              - configMap: {name: consul-client-config}
        - {name: convene, emptyDir: {}}
        - {name: data, emptyDir: {}}
