{{- if .Values.networkPolicy.enabled }}
{{- $on := include "convene.parts" . | fromYaml }}
{{- $ports := (include "convene.result" . | fromYaml).ports }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: consul
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: consul}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [server, client]}]
  policyTypes: [Ingress]
  ingress:
    # Members of the cluster
    - ports:
        - {port: 8300}
        - {port: 8301}
        - {port: 8301, protocol: UDP}
        - {port: 8302}
        - {port: 8302, protocol: UDP}
        {{- /* Clients always use the default ports. */}}
        {{- range without (pick $ports "server" "serf_lan" "serf_wan" | values | toStrings | sortAlpha) "8300" "8301" "8302" }}
        - {port: {{ . }}}
        - {port: {{ . }}, protocol: UDP}
        {{- end }}
      {{- /*
      A selector cannot match external members, or clients that advertise their node's IP.
      */}}
      {{- if not (or $on.external $on.nodeAddress) }}
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: consul}
            # The Pod of deploy/recover queries the other servers.
            matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [server, client, recover]}]
      {{- end }}
    # The API, DNS, probes and metrics
    - ports:
        - {port: 8500}
        - {port: 8501}
        - {port: 8502}
        - {port: 8503}
        - {port: 8510}
        - {port: 8600}
        - {port: 8600, protocol: UDP}
        {{- range without (pick $ports "http" "https" "grpc" "grpc_tls" "dns" | values | toStrings | sortAlpha) "8500" "8501" "8502" "8503" "8600" }}
        - {port: {{ . }}}
        - {port: {{ . }}, protocol: UDP}
        {{- end }}
        {{- /* An initContainer with `restartPolicy: Always` is a sidecar too. */}}
        {{- range concat (.Values.sidecars | default list) (.Values.initContainers | default list) }}
        {{- range .ports }}
        - {port: {{ .containerPort }}, protocol: {{ .protocol | default "TCP" }}}
        {{- end }}
        {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
