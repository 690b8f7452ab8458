{{- /* The servers' config files. A change triggers a rolling restart. */ -}}
{{- define "convene.serverFiles" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
server.hcl: |
  {{- .Files.Get "server/server.hcl" | nindent 2 }}
{{- if $on.locks }}
locks.hcl: |
  gossip_lan {
    suspicion_mult = 100
  }
{{- end }}
{{- if $on.tls }}
{{ (.Files.Get "components/tls/server.yaml" | fromYaml).data | toYaml }}
{{- end }}
{{ include "convene.agentFiles" . }}
{{- end -}}

{{- define "convene.clientFiles" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
client.hcl: |
  {{- .Files.Get "client/client.hcl" | nindent 2 }}
{{- if $on.tls }}
{{ (.Files.Get "components/tls/client.yaml" | fromYaml).data | toYaml }}
{{- end }}
{{ include "convene.agentFiles" . }}
{{- end -}}

{{- /* Config files shared by servers and clients. */ -}}
{{- define "convene.agentFiles" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- if $on.acls }}
acl.hcl: |
  acl {
    enabled        = true
    default_policy = "deny"
  }
{{- end }}
{{- if $on.anyStep }}
# Consul loads this file last, so it overrides the ones above. docs/security.md has the steps for
# securing an existing cluster.
transition.hcl: |
  encrypt_verify_incoming = false
  acl {
    default_policy = "allow"
  }
  ports {
    http = 8500
  }
  tls {
    defaults {
      verify_incoming = false
    }
  }
{{- end }}
{{- if $on.firstStep }}
transition-1.hcl: |
  encrypt_verify_outgoing = false
  auto_encrypt {
    tls = false
  }
  tls {
    defaults {
      verify_outgoing = false
    }
    internal_rpc {
      verify_server_hostname = false
    }
  }
{{- end }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  name: consul-server-config
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
data:
  {{- include "convene.serverFiles" . | nindent 2 }}
{{- if .Values.client.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: consul-client-config
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
data:
  {{- include "convene.clientFiles" . | nindent 2 }}
{{- end }}
