{{- /*
A single server has no quorum to protect, and a budget would block the eviction of its Pod for as long as that Pod is unready.
`unhealthyPodEvictionPolicy: AlwaysAllow` is no alternative: it would also evict voters of a larger cluster that are merely unready.
*/}}
{{- if and (ne (int .Values.replicaCount) 1) .Values.podDisruptionBudget.enabled }}
# Limits node drains to one server at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
{{- end }}
