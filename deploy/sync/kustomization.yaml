# Runs `convene sync` on every node, for Consul clients that were not installed with deploy/client.
# `sync` reaches the client on port 8500 of the node's IP. If you use deploy/client, add
# deploy/components/sync instead. Set `namespace` in your kustomization, because the
# ClusterRoleBinding needs the ServiceAccount's namespace.
#
# `sync` does not start without the ConfigMap consul-sync. List the namespaces whose Pods may
# register services, also under each other's names, or use `*` for all:
#     configMapGenerator: [{name: consul-sync, literals: ["namespaces=shop,billing"]}]
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [access, daemonset.yaml]
images:
  - {name: convene, newTag: 0.1.0}
# For a client that listens only at 127.0.0.1:
# patches:
#   - target: {kind: DaemonSet, name: consul-sync}
#     patch: |
#       - {op: add, path: /spec/template/spec/hostNetwork, value: true}
#       - {op: add, path: /spec/template/spec/dnsPolicy, value: ClusterFirstWithHostNet}
#       - {op: replace, path: /spec/template/spec/containers/0/env/1/value, value: "127.0.0.1:8500"}
