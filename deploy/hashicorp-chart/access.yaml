# The rights of convene in the Kubernetes API. They are added to the chart's own ServiceAccount.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server-convene
rules:
  # To find the other servers, and to find out why this server stops.
  # Without it: convene finds the other servers by DNS. A server that was scaled down does not leave the cluster. If you delete all volumes,
  # the cluster marker stays.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [get]
  # To change the label by which a server's own Service selects the server's Pod. Kubernetes cannot limit this right to labels, so one
  # server could also change another server's Pod.
  # Without it: when a server restarts, connections of the other servers to that server can hang for 10 s.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [patch]
  # To read the address of each server's own Service. This address stays when the Pod is replaced.
  # Without it: convene looks up these addresses in DNS.
  - apiGroups: [""]
    resources: [services]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [get]
  # To read how many servers there are, and whether this server was scaled down.
  # Without it: no new cluster forms until you set CONVENE_EXPECT, and servers that were scaled down stay voters.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [consul-server], verbs: [get]}
  # To make the servers' volumes the owners of the cluster marker, and to see which are lost. This right is not limited to names, since
  # these contain the namespace.
  # Without it: if you delete all volumes, the cluster marker stays, so no new cluster forms. If you lose most volumes, the cluster waits for
  # `convene recover`. Copies of volumes are not recognized.
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get]}
  # To read and change the cluster marker, which says that a cluster exists. Only OpenShift needs `delete`: without that right, OpenShift
  # does not let convene change the owners of the marker. convene never deletes the marker.
  # Without it: servers with empty volumes wait for ever, with the reason ClusterMarkerUnreadable.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-server-cluster], verbs: [get, update, delete]}
  # To create the cluster marker. Kubernetes cannot limit the right to create objects to one name.
  # Without it: servers with empty volumes wait for ever, with the reason ClusterMarkerUnreadable.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  # To take and release the restart lock, which lets only one server restart at a time.
  # Without it: two servers can restart at the same time, and then writes pause.
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [consul-server-restart], verbs: [get, update]}
  # To create the restart lock.
  # Without it: two servers can restart at the same time, and then writes pause.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  # To create Events, which say what each server does or waits for.
  # Without it: you find this only in the logs, and not in `kubectl describe pod`.
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # To read the chart's management token. With ACLs, a leader needs a token to transfer its leadership. This token may do everything in
  # Consul.
  # Without it: set CONSUL_HTTP_TOKEN_FILE. Otherwise each restart of the leader costs an election.
  - {apiGroups: [""], resources: [secrets], resourceNames: [consul-bootstrap-acl-token], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-server-convene
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-server-convene}
subjects: [{kind: ServiceAccount, name: consul-server}]
