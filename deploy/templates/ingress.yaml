{{- if .Values.ingress.enabled }}
{{- $on := include "convene.parts" . | fromYaml }}
{{- $ingress := .Values.ingress }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: consul
  namespace: {{ .Release.Namespace | quote }}
  {{- /*
  Otherwise ingress-nginx would send plain HTTP to port 8501. Traefik infers HTTPS from the port
  name.
  */}}
  {{- $own := $on.tls | ternary (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") nil }}
  {{- $annotations := include "convene.merge" (list $own $ingress.annotations) | fromYaml }}
  {{- include "convene.metadata" (dict "context" . "annotations" $annotations) | nindent 2 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  rules:
    - http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: consul, port: {name: {{ $on.tls | ternary "https" "http" }}}}}
      {{- with $ingress.hostname }}
      host: {{ . | quote }}
      {{- end }}
  {{- if kindIs "slice" $ingress.tls }}
  tls:
    {{- toYaml $ingress.tls | nindent 4 }}
  {{- else if $ingress.tls }}
  tls:
    - hosts: [{{ $ingress.hostname | quote }}]
      secretName: {{ trimPrefix "*." $ingress.hostname }}-tls
  {{- end }}
{{- end }}
