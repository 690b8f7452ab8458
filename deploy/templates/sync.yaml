{{- /*
The RBAC permissions of `convene sync`, which runs alongside each client and registers the node's
Pods in Consul.
*/ -}}
{{- if .Values.sync.enabled }}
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
  # Cluster-scoped, so the name includes the namespace to avoid clashing with another release.
  name: consul-sync-{{ .Release.Namespace }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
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
