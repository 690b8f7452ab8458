# Generated from deploy/templates by `make reference`, which overwrites any edits.
# The RBAC permissions of `convene secrets`. The servers themselves cannot read Secrets.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-secure
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-secure
rules:
  # To check which Secrets exist, and to create their policies and tokens in Consul.
  # Without it: convene exits with an error.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      - consul-ca-key
      - consul-client-acl
      - consul-gossip
      - consul-management-acl
      - consul-probe-acl
      - consul-server-acl
      - consul-server-tls
      - consul-sync-acl
    verbs: [get]
  # To create missing Secrets. RBAC cannot restrict `create` by name.
  # Without it: you must create the secrets yourself. Until then, the servers do not start.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  # To renew the servers' certificate each month.
  # Without it: the certificate expires after a year, and the servers reject each other's
  # connections.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-server-tls], verbs: [patch]}
  # To update the management token in this Secret after it was rotated in consul-management-acl.
  # Without it: convene exits with an error after a rotation, and a deleted management token becomes
  # valid again when the servers next restart.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-server-acl], verbs: [patch]}
  # To check whether the CA certificate is published.
  # Without it: convene exits with an error.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-ca], verbs: [get]}
  # To publish the CA certificate.
  # Without it: you must create the ConfigMap `consul-ca` yourself. Until then, the servers do not start.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  # To add a new CA's certificate after the old CA's private key was lost.
  # Without it: convene exits with an error in that case, until you delete the `consul-ca`
  # ConfigMap.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-ca], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-secure
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-secure}
subjects: [{kind: ServiceAccount, name: consul-secure}]
