{{- /* `helm test` waits until all servers are voters. */ -}}
{{- define "convene.test" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $needsCertificate := (include "convene.result" . | fromYaml).verifiesCallers -}}
restartPolicy: Never
automountServiceAccountToken: false
{{ include "convene.pod" . }}
{{ include "convene.nodes" . }}
containers:
  - name: voters
    {{- include "convene.container" (list . .Values.image (dict "requests" (dict "cpu" "10m" "memory" "64Mi"))) | nindent 4 }}
    command:
      - sh
      - -c
      - |
        for _ in $(seq 60); do
          peers=$(consul operator raft list-peers 2>&1)
          if [ "$(echo "$peers" | grep -cw true)" = {{ .Values.replicaCount }} ]; then echo "$peers"; exit; fi
          sleep 2
        done
        echo "There should be {{ .Values.replicaCount }} voters. \`convene doctor\` says what is wrong. $peers"
        exit 1
    env:
      - {name: CONSUL_HTTP_ADDR, value: {{ $on.tls | ternary "https://consul:8501" "http://consul:8500" | quote }}}
      {{- if $on.tls }}
      - {name: CONSUL_CACERT, value: /ca/ca.pem}
      - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
      {{- end }}
      {{- if $needsCertificate }}
      - {name: CONSUL_CLIENT_CERT, value: /tls/tls.crt}
      - {name: CONSUL_CLIENT_KEY, value: /tls/tls.key}
      {{- end }}
      {{- if $on.acls }}
      - {name: CONSUL_HTTP_TOKEN_FILE, value: /acl/token}
      {{- end }}
    volumeMounts:
      - {name: ca, mountPath: /ca, readOnly: true}
      - {name: acl, mountPath: /acl, readOnly: true}
      {{- if $needsCertificate }}
      - {name: tls, mountPath: /tls, readOnly: true}
      {{- end }}
volumes:
  {{- if $needsCertificate }}
  - {name: tls, secret: {secretName: consul-server-tls}}
  {{- end }}
  - {name: ca, configMap: {name: consul-ca, optional: {{ not $on.tls }}}}
  # A read-only token.
  - {name: acl, secret: {secretName: {{ .Values.secure | ternary "consul-probe-acl" "consul-server-acl" }}, optional: {{ not $on.acls }}}}
{{- end -}}
{{- $spec := include "convene.test" . -}}
apiVersion: v1
kind: Pod
metadata:
  # `helm template` renders this Pod too, unless you pass `--skip-tests`. Pods are immutable, so the
  # name includes a hash of the spec.
  name: consul-test-{{ fromYaml $spec | toJson | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "convene.podMetadata" (dict "context" . "component" "test" "annotations" $hook) | nindent 2 }}
spec:
  {{- $spec | nindent 2 }}
