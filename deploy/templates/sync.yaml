{{- if .Values.sync.enabled }}
# The RBAC permissions of `convene sync`. The Consul container in the same Pod does not get this
# ServiceAccount's token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-sync
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- /* Cluster-scoped, so the name includes the namespace to avoid clashing with another release. */}}
  name: consul-sync-{{ .Release.Namespace }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
rules:
  # To read the annotations, addresses and readiness of the node's Pods, in all namespaces.
  # `convene sync` uses `get` only for its own Pod.
  # Without it: no application is registered.
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
  # To set the readiness gate condition of Pods. RBAC cannot restrict this permission to one
  # condition or one node.
  # Without it: Pods with the readiness gate never become Ready. The rollout of the Consul clients
  # stops at the first node.
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
  # To create Events that report invalid annotations, and why a Pod's readiness gate is closed.
  # Without it: this information appears only in the logs.
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: consul-sync-{{ .Release.Namespace }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: consul-sync-{{ .Release.Namespace }}}
subjects: [{kind: ServiceAccount, name: consul-sync, namespace: {{ .Release.Namespace | quote }}}]
{{- end }}
