# The rights of convene in the Kubernetes API. They are added to the chart's own ServiceAccount.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server-convene
rules:
  # To find the other servers, and why this server stops.
  # Without it: convene finds the other servers by DNS. A server that was scaled down does not leave the cluster. If you delete all volumes,
  # the cluster marker stays.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [get]
  # To change the label by which a server's Service selects its Pod. Kubernetes cannot limit this right to labels.
  # Without it: connections to a restarting server can hang for 10 s.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [patch]
  # To read the address of each server's own Service.
  # Without it: convene looks up these addresses in DNS.
  - apiGroups: [""]
    resources: [services]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [get]
  # To read how many servers there are, and whether this server was scaled down.
  # Without it: no new cluster forms until you set CONVENE_EXPECT, and servers that were scaled down stay voters.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [consul-server], verbs: [get]}
  # To make the servers' volumes the owners of the cluster marker, and to see which are lost. Their names depend on the namespace.
  # Without it: if you delete all volumes, the cluster marker stays, so no new cluster forms. If you lose most volumes, the cluster waits
  # for `convene recover`. Copies of volumes are not recognized.
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get]}
  # To read and change the cluster marker. convene never deletes it, but OpenShift demands `delete` for a change of its owners.
  # Without it: servers with empty volumes wait for ever.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-server-cluster], verbs: [get, update, delete]}
  # To create the cluster marker. Kubernetes cannot limit `create` to one name.
  # Without it: a new cluster waits (ClusterMarkerRefused).
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  # To take and release the restart lock.
  # Without it: two servers can restart at once, which pauses writes.
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [consul-server-restart], verbs: [get, update]}
  # To create the restart lock.
  # Without it: two servers can restart at once, which pauses writes.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  # To create Events, which say what each server does or waits for.
  # Without it: only the logs say this.
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # To transfer leadership with the chart's management token, which may do everything in Consul.
  # Without it: set CONSUL_HTTP_TOKEN_FILE. Otherwise each restart of the leader costs an election.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-bootstrap-acl-token], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-server-convene
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-server-convene}
subjects: [{kind: ServiceAccount, name: consul-server}]
