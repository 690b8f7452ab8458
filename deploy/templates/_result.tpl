{{- /*
Returns the servers' effective config, after `extraArgs` and `extraConfig` override the chart's.
Usage: `{{- $result := include "convene.result" . | fromYaml }}`. Config files on other volumes are
invisible here, and only `convene doctor` checks them.
*/ -}}
{{- define "convene.result" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $hasAcls := $on.acls -}}
{{- $denies := and $on.acls (not $on.anyStep) -}}
{{- $dataDir := "/consul/data" -}}
{{- $verifiesCallers := false -}}
{{- $ports := dict "server" 8300 "serf_lan" 8301 "serf_wan" 8302 "http" 8500 "https" 8501 "grpc" 8502 "grpc_tls" 8503 "dns" 8600 -}}
{{- $closed := dict -}}

{{- /*
Each fragment is HCL or JSON, and the last one wins. Consul's keys are case-insensitive, and a
single value may be wrapped in a list.
*/ -}}
{{- $texts := list -}}
{{- range $text := .Values.extraArgs -}}
  {{- range $.Values.extraEnvVars }}{{ if .value }}{{ $text = replace (printf "$(%s)" .name) (toString .value) $text }}{{ end }}{{ end -}}
  {{- $texts = append $texts (include "convene.withoutComments" $text) -}}
{{- end -}}
{{- /* Consul applies flags first, so the fragments override them. */ -}}
{{- range regexFindAll `(^| )--?[a-z-]+-port[= ]-?\d+` (join " " $texts) -1 | reverse -}}
  {{- $name := regexFind `[a-z][a-z-]*-port` . | trimSuffix "-port" | replace "-" "_" -}}
  {{- $texts = prepend $texts (printf "ports { %s = %s }" $name (regexFind `-?\d+$` .)) -}}
{{- end -}}
{{- $is := `"?\s*[=:]\s*\[?\s*"?` -}}
{{- range $text := append $texts (include "convene.extraConfig" .) -}}
  {{- range regexFindAll (printf `(?i)\bacl"?\s*[=:]?\s*\[?\s*\{([^{}]|\{[^{}]*\})*?\benabled%s\w+` $is) $text -1 -}}
    {{- $hasAcls = regexMatch `(?i)\b(true|t|1)$` . -}}
  {{- end -}}
  {{- range regexFindAll (printf `(?i)\b(acl_)?default_policy%s\w+` $is) $text -1 -}}
    {{- $denies = hasSuffix "deny" . -}}
  {{- end -}}
  {{- range regexFindAll (printf `(?i)\bdata_dir%s[^"]+` $is) $text -1 -}}
    {{- $dataDir = regexFind `[^"]+$` . | clean -}}
  {{- end -}}
  {{- range regexFindAll (printf `(?i)\bhttps"?\s*[=:]?\s*\[?\s*\{[^{}]*?\bverify_incoming%s\w+` $is) $text -1 -}}
    {{- $verifiesCallers = regexMatch `(?i)\b(true|t|1)$` . -}}
  {{- end -}}
  {{- range regexFindAll `(?i)\bports"?\s*[=:]?\s*\[?\s*\{[^{}]*` $text -1 -}}
    {{- range regexFindAll (printf `\w+%s-?\d+` $is) . -1 -}}
      {{- $name := regexFind `^\w+` . | lower -}}
      {{- $port := regexFind `-?\d+$` . | atoi -}}
      {{- $_ := set $closed $name (le $port 0) -}}
      {{- if gt $port 0 }}{{ $_ := set $ports $name $port }}{{ end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* The Raft data is on the volume whose mount path is its longest prefix. */ -}}
{{- $persistent := list "data" -}}
{{- range .Values.extraVolumes -}}
  {{- /* A volume without a source defaults to emptyDir. */ -}}
  {{- if omit . "name" "emptyDir" "ephemeral" }}{{ $persistent = append $persistent .name }}{{ end -}}
{{- end -}}
{{- $volume := dict "name" "" "path" "" -}}
{{- range prepend (.Values.extraVolumeMounts | default list) (dict "name" "data" "mountPath" "/consul/data") -}}
  {{- $path := printf "%s/" (clean (toString .mountPath)) -}}
  {{- if and (hasPrefix $path (printf "%s/raft/" $dataDir)) (gt (len $path) (len $volume.path)) -}}
    {{- $volume = dict "name" .name "path" $path -}}
  {{- end -}}
{{- end -}}

isOpen: {{ not (and $hasAcls $denies) }}
dataDir: {{ toJson $dataDir }}
keepsData: {{ has $volume.name $persistent }}
verifiesCallers: {{ and $on.tls $verifiesCallers }}
ports: {{ toJson $ports }}
isApiClosed: {{ get $closed ($on.tls | ternary "https" "http") | default false }}
userOpensHttp: {{ and (hasKey $closed "http") (not $closed.http) }}
{{- end -}}

{{- /* Removes HCL's comments. Strings and heredocs stay, even if they contain a comment marker. */ -}}
{{- define "convene.withoutComments" -}}
{{- regexReplaceAll `("(?:[^"\\\n]|\\.)*"|<<-?\w+\n(?:.*\n)*?[ \t]*\w+(?:\n|$))|(?:#|//).*|/\*(?s:.*?)\*/` . "${1} " -}}
{{- end -}}

{{- /*
Returns the fields of a Service port that keeps its default number even if the servers listen on
another. Arguments: `(list USUAL PORT)`.
*/ -}}
{{- define "convene.port" -}}
port: {{ first . }}{{ if ne (first .) (int (last .)) }}, targetPort: {{ last . }}{{ end }}
{{- end -}}

{{- /*
Warns about values that expose Consul or risk its data. They are not rejected, because that would
break upgrades.
*/ -}}
{{- define "convene.warnings" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $result := include "convene.result" . | fromYaml -}}
{{- $type := toString .Values.service.type -}}
{{- $ways := list -}}
{{- if has $type (list "LoadBalancer" "NodePort") }}{{ $ways = append $ways (printf "service.type=%s" $type) }}{{ end -}}
{{- if .Values.ingress.enabled }}{{ $ways = append $ways "ingress.enabled" }}{{ end -}}
{{- if $on.external }}{{ $ways = append $ways "external" }}{{ end -}}
{{- if .Values.client.enabled }}{{ $ways = append $ways "the host port of client.enabled" }}{{ end -}}
{{- $isOverridden := and $result.isOpen $on.acls (not $on.anyStep) -}}
{{- if and $result.isOpen $ways }}

WARNING (OpenApi): Consul accepts requests without a token, and is exposed outside the Kubernetes cluster by {{ join ", " $ways }}.
Anyone who can reach it can read and change its data.
{{- if $isOverridden }} Remove acl.enabled and acl.default_policy from extraConfig and extraArgs.
{{- else }} Turn on security: docs/security.md#turn-on-security.
{{- end }}
{{- else if $isOverridden }}

WARNING: Consul accepts requests without a token, because extraConfig or extraArgs overrides acl.enabled or acl.default_policy.
Any Pod can read and change its data.
{{- end }}
{{- if $result.isApiClosed }}

WARNING: extraConfig or extraArgs turns off ports.{{ $on.tls | ternary "https" "http" }}. The Service consul, backups and tests need this port.
{{- end }}
{{- if and $result.verifiesCallers (or .Values.ingress.enabled .Values.monitoring.enabled) }}

WARNING: With tls.https.verify_incoming, Consul rejects connections from the Ingress controller and from Prometheus, unless they present a client certificate signed by Consul's CA.
{{- end }}
{{- $affinity := .Values.affinity | default dict }}
{{- if and (eq .Values.podAntiAffinityPreset "hard") (hasKey $affinity "podAntiAffinity") (not ($affinity.podAntiAffinity).requiredDuringSchedulingIgnoredDuringExecution) }}

WARNING: affinity.podAntiAffinity replaces podAntiAffinityPreset=hard and has no required rule, so servers can share a node.
{{- end }}
{{- if not $result.keepsData }}

WARNING (DataNotPersistent): {{ $result.dataDir }}/raft is not on a persistent volume, so the servers lose their data when their Pods are deleted.
Save a snapshot. Then remove data_dir from extraConfig and extraArgs, and any entry of extraVolumeMounts that hides /consul/data/raft.
{{- end }}
{{- end -}}
