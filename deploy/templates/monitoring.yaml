{{- /* For the Prometheus Operator. docs/monitoring.md explains each alert. */ -}}
{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "server" "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  podMetricsEndpoints:
    - port: http
      path: /v1/agent/metrics
      params: {format: [prometheus]}
      # The alerts select the servers' metrics by this job name.
      relabelings: [{targetLabel: job, replacement: consul-server}]
    # With TLS, the API port is named `https`. The certificates include `localhost`, but not the Pod
    # IPs. `ca` is set only with TLS, because the operator may reject a missing ConfigMap.
    - port: https
      scheme: https
      tlsConfig:
        serverName: localhost
        {{- if (include "convene.parts" . | fromYaml).tls }}
        ca: {configMap: {name: consul-ca, key: ca.pem}}
        {{- end }}
      path: /v1/agent/metrics
      params: {format: [prometheus]}
      relabelings: [{targetLabel: job, replacement: consul-server}]
      {{- if .Values.secure }}
      authorization: {credentials: {name: consul-probe-acl, key: token}}
      {{- end }}
    # convene's own metrics.
    - port: convene
      path: /metrics
      relabelings: [{targetLabel: job, replacement: convene}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: consul-server
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "server" "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  {{- (.Files.Get "components/monitoring/alerts.yaml" | fromYaml).spec | toYaml | nindent 2 }}
{{- end }}
