{{- /* The servers' config files. A change triggers a rolling restart. */ -}}
{{- define "convene.serverFiles" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
server.hcl: |
  {{- .Files.Get "server/server.hcl" | nindent 2 }}
{{- if $on.locks }}
locks.hcl: |
  gossip_lan {
    suspicion_mult = 30
  }
{{- end }}
{{- if $on.tls }}
tls.hcl: |
  # Reload the certificates when their files change.
  auto_reload_config = true
  ports {
    http  = -1
    https = 8501
  }
  tls {
    defaults {
      ca_file         = "/consul/config/ca.pem"
      cert_file       = "/consul/config/tls.crt"
      key_file        = "/consul/config/tls.key"
      verify_incoming = true
      verify_outgoing = true
    }
    internal_rpc {
      verify_server_hostname = true
    }
    # Applications and people need no certificate for the API. Their tokens decide what they may do.
    https {
      verify_incoming = false
    }
  }
  auto_encrypt {
    allow_tls = true
  }
{{- end }}
{{ include "convene.agentFiles" . }}
{{- end -}}

{{- define "convene.clientFiles" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
client.hcl: |
  {{- .Files.Get "client/client.hcl" | nindent 2 }}
{{- if $on.tls }}
tls.hcl: |
  # Reload the certificates when their files change.
  auto_reload_config = true
  ports {
    http  = -1
    https = 8501
  }
  tls {
    defaults {
      ca_file         = "/consul/config/ca.pem"
      verify_outgoing = true
    }
    internal_rpc {
      verify_server_hostname = true
    }
  }
  auto_encrypt {
    tls = true
  }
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
