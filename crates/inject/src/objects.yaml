# Generated from deploy/templates by `make reference`, which overwrites any edits.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-server
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server
rules:
  # To discover the other servers, and to determine why this server is stopping.
  # Without it: convene discovers the other servers through DNS. A scaled-down server does not leave
  # the cluster. The cluster marker remains after you delete all PVCs.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [get]
  # To update the label that a per-Pod Service selects. RBAC cannot restrict `patch` to labels.
  # Without it: connections to a restarting server can hang for 10 s.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [patch]
  # To read the addresses of the per-Pod Services.
  # Without it: convene looks up these addresses in DNS.
  - apiGroups: [""]
    resources: [services]
    resourceNames: [consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]
    verbs: [get]
  # To read the replica count, and whether this server was scaled down.
  # Without it: no new cluster forms until you set CONVENE_EXPECT, and servers that were scaled
  # down stay voters.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [consul-server], verbs: [get]}
  # To make the servers' PVCs the owners of the cluster marker, and to detect deleted PVCs.
  # Without it: the cluster marker remains after you delete all PVCs, so no new cluster forms.
  # After losing a majority of the volumes, the cluster waits for `convene recover`. Copied volumes
  # are not detected.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-consul-server-0, data-consul-server-1, data-consul-server-2, data-consul-server-3, data-consul-server-4]
    verbs: [get]
  # To read and update the cluster marker. convene never deletes it, but OpenShift requires `delete`
  # to change its owners.
  # Without it: servers with empty volumes wait forever.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-server-cluster], verbs: [get, update, delete]}
  # To create the cluster marker. RBAC cannot restrict `create` by name.
  # Without it: a new cluster waits (ClusterMarkerRefused).
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  # To acquire and release the restart lock.
  # Without it: two servers can restart at once, which pauses writes.
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [consul-server-restart], verbs: [get, update]}
  # To create the restart lock.
  # Without it: two servers can restart at once, which pauses writes.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  # To create Events that report what each server is doing or waiting for.
  # Without it: this information appears only in the logs.
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-server
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-server}
subjects: [{kind: ServiceAccount, name: consul-server}]
---
# Limits node drains to one server at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: consul-server
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
---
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
---
# The per-Pod Services, each named after its Pod. A server advertises the Service's address, which
# stays the same when the Pod is replaced. Servers prefer IPv4, so on a dual-stack cluster the
# Service needs both families. On EKS, a NetworkPolicy allows egress to a Service only if it matches
# the labels in the Service's selector.
apiVersion: v1
kind: Service
metadata:
  name: consul-server-0
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server, statefulset.kubernetes.io/pod-name: consul-server-0, convene.dev/reachable: "true"}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: serf-wan, port: 8302}
    - {name: serf-wan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: grpc-tls, port: 8503}
