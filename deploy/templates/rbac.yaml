{{- $on := include "convene.parts" . | fromYaml -}}
{{- /* The comment above each rule becomes its row in docs/reference/permissions.md. */ -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- if $on.kubernetesApi }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
{{- $servers := "[consul-server-0, consul-server-1, consul-server-2, consul-server-3, consul-server-4]" }}
rules:
  # To discover the other servers, and to determine why this server is stopping.
  # Without it: convene discovers the other servers through DNS. A scaled-down server does not leave
  # the cluster. The cluster marker remains after you delete all PVCs.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{ $servers }}
    verbs: [get]
  # To update the label that a per-Pod Service selects. RBAC cannot restrict `patch` to labels.
  # Without it: connections to a restarting server can hang for 10 s.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: {{ $servers }}
    verbs: [patch]
  # To read the addresses of the per-Pod Services.
  # Without it: convene looks up these addresses in DNS.
  - apiGroups: [""]
    resources: [services]
    resourceNames: {{ $servers }}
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
    resourceNames: {{ $servers | replace "consul" "data-consul" }}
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
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-server}
subjects: [{kind: ServiceAccount, name: consul-server, namespace: {{ .Release.Namespace | quote }}}]
{{- if .Values.fastFailover.enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server-failover
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
rules:
  # To mark a server as not ready when its node has died. RBAC cannot restrict this permission to
  # one condition.
  # Without it: the `consul` Service routes connections to a dead server until Kubernetes marks the
  # node NotReady.
  - apiGroups: [""]
    resources: [pods/status]
    resourceNames: {{ $servers }}
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-server-failover
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul-server-failover}
subjects: [{kind: ServiceAccount, name: consul-server, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
{{- end }}
