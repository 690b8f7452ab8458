# Generated from deploy/templates by `make reference`, which overwrites any edits.
# convene's RBAC permissions. deploy/server/access.yaml explains each rule.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul
rules:
  - {apiGroups: [""], resources: [pods], resourceNames: [consul-0, consul-1, consul-2], verbs: [get, patch]}
  - {apiGroups: [""], resources: [services], resourceNames: [consul-0, consul-1, consul-2], verbs: [get]}
  - {apiGroups: ["apps"], resources: [statefulsets], resourceNames: [consul], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-consul-0, data-consul-1, data-consul-2], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-cluster], verbs: [get, update, delete]}
  - {apiGroups: ["coordination.k8s.io"], resources: [leases], resourceNames: [consul-restart], verbs: [get, update]}
  - {apiGroups: [""], resources: [configmaps, events], verbs: [create]}
  - {apiGroups: ["coordination.k8s.io"], resources: [leases], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul}
subjects: [{kind: ServiceAccount, name: consul}]
