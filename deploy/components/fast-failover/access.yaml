# Generated from deploy/templates by `make reference`, which overwrites any edits.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server-failover
rules:
  # To mark a server as not ready when its node has died. RBAC cannot restrict this permission to
  # one condition.
  # Without it: the `consul` Service routes connections to a dead server until Kubernetes marks the
  # node NotReady.
  - apiGroups: [""]
    resources: [pods/status]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-server-failover
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-server-failover}
subjects: [{kind: ServiceAccount, name: consul-server}]
