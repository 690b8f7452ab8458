{{- /*
Returns which parts of the chart are enabled. Usage: `{{- $on := include "convene.parts" . |
fromYaml }}`.
*/ -}}
{{- define "convene.parts" -}}
{{- $components := .Values.components | default list -}}
acls: {{ or .Values.secure (has "acls" $components) }}
tls: {{ or .Values.secure (has "tls" $components) }}
gossipEncryption: {{ or .Values.secure (has "gossip-encryption" $components) }}
firstStep: {{ has "secure/step-1" $components }}
anyStep: {{ or (has "secure/step-1" $components) (has "secure/step-2" $components) }}
external: {{ or (has "external" $components) (eq true .Values.external.enabled) }}
kubernetesApi: {{ not (has "no-kubernetes-api" $components) }}
locks: {{ has "locks" $components }}
nodeAddress: {{ has "node-address" $components }}
openshift: {{ has "openshift" $components }}
podIp: {{ has "pod-ip" $components }}
{{- end -}}

{{- /* Merges dictionaries and returns YAML. The last one wins, and null removes a field. */ -}}
{{- define "convene.merge" -}}
{{- $result := dict -}}
{{- range . -}}
  {{- range $name, $value := . -}}
    {{- if kindIs "invalid" $value }}{{ $_ := unset $result $name }}{{ else }}{{ $_ := set $result $name $value }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- if $result }}{{ toYaml $result }}{{ end -}}
{{- end -}}

{{- /*
Like convene.merge, but converts values such as `true` and `8500` to strings, as labels and
annotations require.
*/ -}}
{{- define "convene.strings" -}}
{{- $result := dict -}}
{{- range $name, $value := include "convene.merge" . | fromYaml -}}
  {{- $_ := set $result $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- if $result }}{{ toYaml $result }}{{ end -}}
{{- end -}}

{{- /*
Returns an object's labels and annotations. Arguments: `(dict "context" . "component" "server"
"labels" DICT "annotations" DICT)`. The labels change with every chart version, so never use them in
selectors, Pods or volumeClaimTemplates.
*/ -}}
{{- define "convene.metadata" -}}
{{- $standard := dict
  "app.kubernetes.io/name" "consul"
  "app.kubernetes.io/instance" .context.Release.Name
  "app.kubernetes.io/managed-by" .context.Release.Service
  "helm.sh/chart" (printf "%s-%s" .context.Chart.Name .context.Chart.Version | replace "+" "_" | trunc 63)
-}}
{{- with .component }}{{ $_ := set $standard "app.kubernetes.io/component" . }}{{ end -}}
labels:
  {{- include "convene.strings" (list $standard .context.Values.commonLabels .labels) | nindent 2 }}
{{- with include "convene.strings" (list .context.Values.commonAnnotations .annotations) }}
annotations:
  {{- . | nindent 2 }}
{{- end }}
{{- end -}}

{{- /* Like convene.metadata, but for Pods, which restart when the result changes. */ -}}
{{- define "convene.podMetadata" -}}
{{- $own := dict "app.kubernetes.io/name" "consul" "app.kubernetes.io/component" .component -}}
labels:
  {{- include "convene.strings" (list $own .labels .context.Values.commonLabels .context.Values.podLabels) | nindent 2 }}
{{- with include "convene.strings" (list .annotations .context.Values.podAnnotations) }}
annotations:
  {{- . | nindent 2 }}
{{- end }}
{{- end -}}

{{- /* Returns the fields common to all Pods. */ -}}
{{- define "convene.pod" -}}
{{- $context := dict "runAsNonRoot" true "runAsUser" 100 "runAsGroup" 1000 "fsGroup" 1000 "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- /* OpenShift assigns a range of IDs to each namespace. */ -}}
{{- if has "openshift" (.Values.components | default list) }}{{ $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}{{ end -}}
securityContext:
  {{- include "convene.merge" (list $context .Values.podSecurityContext) | nindent 2 }}
{{- $secrets := list -}}
{{- range concat (.Values.imagePullSecrets | default list) ((.Values.global).imagePullSecrets | default list) -}}
  {{- $secrets = append $secrets (kindIs "map" . | ternary . (dict "name" .)) | uniq -}}
{{- end -}}
{{- with $secrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- /* Returns the node placement of servers and Jobs. */ -}}
{{- define "convene.nodes" -}}
nodeSelector:
  {{- include "convene.strings" (list (dict "kubernetes.io/os" "linux") .Values.nodeSelector) | nindent 2 }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- /*
Returns the fields common to all containers. Arguments: `(list . IMAGE RESOURCES)`. If RESOURCES come
from the values, a fourth item is the name of that value.
*/ -}}
{{- define "convene.container" -}}
{{- $values := (first .).Values -}}
{{- $image := index . 1 -}}
{{- $repository := $image.repository -}}
{{- with ($values.global).imageRegistry | default "" | trimSuffix "/" -}}
  {{- /*
  Replace the image's registry, which is its first segment if that has a dot or a port.
  */ -}}
  {{- $repository = printf "%s/%s" . (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
image: {{ printf "%s%s%s" $repository (ternary "@" ":" (hasPrefix "sha256:" $image.tag)) $image.tag | quote }}
{{- with $image.pullPolicy | default $values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- $resources := index . 2 | default dict }}
{{- $source := "resources" }}
{{- if lt (len .) 4 }}
  {{- $resources = include "convene.withDefaultRequests" (list (first .) dict $resources.requests) | fromYaml | merge (omit $resources "requests") }}
{{- else }}
  {{- $source = last . }}
{{- end }}
resources:
  {{- include "convene.resources" (list (first .) $source $resources) | nindent 2 }}
securityContext:
  {{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
  {{- include "convene.merge" (list $context $values.containerSecurityContext) | nindent 2 }}
{{- end -}}

{{- /*
Returns an agent's liveness probe for these values. The defaults are repeated here for `helm upgrade
--reuse-values`, which omits values that the installed chart lacks.
*/ -}}
{{- define "convene.livenessProbe" -}}
{{- $defaults := dict "enabled" true "initialDelaySeconds" 0 "periodSeconds" 10 "timeoutSeconds" 5 "failureThreshold" 6 -}}
{{- $probe := include "convene.merge" (list $defaults .) | fromYaml -}}
{{- if $probe.enabled -}}
livenessProbe: {httpGet: {path: /live, port: 8510}
  {{- range $name := list "initialDelaySeconds" "periodSeconds" "timeoutSeconds" "failureThreshold" -}}
    {{- with get $probe $name }}, {{ $name }}: {{ int . }}{{ end -}}
  {{- end -}}
}
{{- end -}}
{{- end -}}

{{- /*
Adds the requests that RESOURCES lack. The user has not chosen them, so they are capped at the
limits. Arguments: `(list . RESOURCES REQUESTS)`.
*/ -}}
{{- define "convene.withDefaultRequests" -}}
{{- $resources := deepCopy (index . 1 | default dict) -}}
{{- $requests := deepCopy (last .) -}}
{{- range $name, $limit := include "convene.merge" (list (first .).Values.limits $resources.limits) | fromYaml -}}
  {{- if lt (include "convene.number" $limit | float64) (get $requests $name | default 0 | include "convene.number" | float64) -}}
    {{- $_ := set $requests $name $limit -}}
  {{- end -}}
{{- end -}}
{{- include "convene.merge" (list $requests $resources.requests) | fromYaml | set $resources "requests" | toYaml -}}
{{- end -}}

{{- /*
Returns a container's resources with the minimum requests and default limits applied. Arguments:
`(list . VALUE_NAME RESOURCES)`.
*/ -}}
{{- define "convene.resources" -}}
{{- $resources := deepCopy (last . | default dict) -}}
{{- $own := $resources.limits | default dict -}}
{{- range $name, $least := (first .).Values.requests -}}
  {{- $requests := $resources.requests | default dict -}}
  {{- /* Kubernetes defaults a missing request to the limit. */ -}}
  {{- $request := get $requests $name | default (get $own $name) | default 0 -}}
  {{- if lt (include "convene.number" $request | float64) (include "convene.number" $least | float64) -}}
    {{- $_ := set $resources "requests" (set $requests $name $least) -}}
  {{- end -}}
{{- end -}}
{{- with (first .).Values.limits }}{{ $_ := set $resources "limits" (include "convene.merge" (list . $own) | fromYaml) }}{{ end -}}
{{- range $name, $limit := $resources.limits -}}
  {{- with get ($resources.requests | default dict) $name -}}
    {{- if lt (include "convene.number" $limit | float64) (include "convene.number" . | float64) -}}
      {{- $value := hasKey $own $name | ternary (printf "%s.limits" (index $ 1)) "limits" -}}
      {{- fail (printf "%s.%s: A container requests %s, so the limit must not be lower." $value $name (toJson . | trimAll "\"")) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{- /*
Returns a user-supplied container with the `requests` and `limits` values applied. Arguments: `(list
. CONTAINER)`.
*/ -}}
{{- define "convene.extraContainer" -}}
{{- $container := deepCopy (last .) -}}
{{- if or (first .).Values.limits (first .).Values.requests }}{{ $_ := set $container "resources" (include "convene.resources" (list (first .) "resources" $container.resources) | fromYaml) }}{{ end -}}
{{- toYaml $container -}}
{{- end -}}

{{- /*
Converts a quantity such as `100m` or `1Gi` to a number. It also handles `1181116006400m`
(Kubernetes' form of `1.1Gi`) and `1.073741824e+09` (Helm's form of `1073741824`).
*/ -}}
{{- define "convene.number" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $number := toString . | regexFind "^[0-9.]+([eE][+-]?[0-9]+)?" -}}
{{- mulf $number (toString . | trimPrefix $number | get $units) -}}
{{- end -}}

{{- /*
Returns a checksum of ConfigMap files, for an annotation that restarts Pods on a change.
*/ -}}
{{- define "convene.checksum" -}}
{{- $files := list -}}
{{- range . }}{{ $files = append $files (printf "%s\n" . | fromYaml) }}{{ end -}}
{{- toJson $files | sha256sum -}}
{{- end -}}

{{- /*
Returns config as a quoted Consul argument. `$(NAME)` is escaped as `$$(NAME)`, so that Kubernetes
does not expand it.
*/ -}}
{{- define "convene.argument" -}}
{{- toRawJson . | replace "$" "$$" | printf "-hcl=%s" | toJson -}}
{{- end -}}

{{- /* Returns `extraConfig` without nulls, which unset a value from an earlier values file. */ -}}
{{- define "convene.extraConfig" -}}
{{- $config := deepCopy (.Values.extraConfig | default dict) -}}
{{- include "convene.removeNulls" $config -}}
{{- if not .Values.ui.enabled }}{{ $_ := set $config "ui_config" (dict "enabled" false) }}{{ end -}}
{{- toRawJson $config -}}
{{- end -}}

{{- /* Like convene.extraConfig, for the clients. */ -}}
{{- define "convene.clientConfig" -}}
{{- $config := deepCopy (.Values.client.extraConfig | default dict) -}}
{{- include "convene.removeNulls" $config -}}
{{- toRawJson $config -}}
{{- end -}}

{{- define "convene.removeNulls" -}}
{{- range $name, $value := . -}}
  {{- if kindIs "invalid" $value }}{{ $_ := unset $ $name }}{{ else if kindIs "map" $value }}{{ include "convene.removeNulls" $value }}{{ end -}}
{{- end -}}
{{- end -}}
