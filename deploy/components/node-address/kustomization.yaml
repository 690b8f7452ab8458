# For deploy/client: clients advertise their node's IP and use hostPort 8301, TCP and UDP. Add this
# component if Consul has members outside this Kubernetes cluster that cannot reach Pod IPs.
#
# Apply it with `kubectl apply --server-side --force-conflicts`. Client-side apply cannot
# distinguish two ports with the same number, and opens only TCP on existing clients.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: DaemonSet, name: consul-client}
    patch: |
      - {op: test, path: /spec/template/spec/containers/0/ports/1/name, value: serf-lan}
      - {op: add, path: /spec/template/spec/containers/0/ports/1/hostPort, value: 8301}
      - {op: test, path: /spec/template/spec/containers/0/ports/2/name, value: serf-lan-udp}
      - {op: add, path: /spec/template/spec/containers/0/ports/2/hostPort, value: 8301}
      - {op: add, path: /spec/template/spec/containers/0/env/0, value: {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: -advertise=$(HOST_IP)}
