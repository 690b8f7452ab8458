{{- $on := include "convene.parts" . | fromYaml -}}
{{- /* docs/reference/permissions.md explains each rule and what happens without it. */ -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "annotations" (.Values.serviceAccount).annotations) | nindent 2 }}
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
  - {apiGroups: [""], resources: [pods], resourceNames: {{ $servers }}, verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ $servers }}, verbs: [patch]}
  - {apiGroups: [""], resources: [services], resourceNames: {{ $servers }}, verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [consul-server], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ $servers | replace "consul" "data-consul" }}, verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [consul-server-cluster], verbs: [get, update, delete]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [consul-server-restart], verbs: [get, update]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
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
{{- if (.Values.fastFailover).enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-server-failover
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods/status], resourceNames: {{ $servers }}, verbs: [patch]}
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
