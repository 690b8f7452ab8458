{{- /*
Detects values carried over from HashiCorp's or Bitnami's chart. The schema rejects most of them,
but not those under `global`, which Helm shares between charts. deploy/README.md documents the same
mapping.
*/ -}}

{{- /*
Returns the keys in `global` that configure the servers of another chart. `use` is this chart's
equivalent. An empty value is harmless unless `isOn` marks a feature that this chart enables, and so
is a value equal to `same`.
*/ -}}
{{- define "convene.globalCounterparts" -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $config := include "convene.extraConfig" . | fromJson -}}
name: {use: the fixed name consul, same: consul}
datacenter: {use: extraConfig.datacenter, same: {{ $config.datacenter | default "dc1" | quote }}}
domain: {use: extraConfig.domain, same: {{ $config.domain | default "consul" | quote }}}
logLevel: {use: extraConfig.log_level, same: {{ $config.log_level | default "info" | quote }}}
logJSON: {use: extraConfig.log_json, same: {{ $config.log_json | default false | quote }}}
recursors: {use: extraConfig.recursors}
image: {use: image.repository and image.tag}
imagePullPolicy: {use: image.pullPolicy}
extraLabels: {use: commonLabels}
storageClass: {use: persistence.storageClass}
defaultStorageClass: {use: persistence.storageClass}
gossipEncryption.autoGenerate: {use: secure, isOn: {{ $on.gossipEncryption }}}
gossipEncryption.secretName: {use: secure and your own Secret consul-gossip}
tls.enabled: {use: secure, isOn: {{ $on.tls }}}
tls.caCert.secretName: {use: secure and your own Secret consul-ca-key}
tls.serverAdditionalDNSSANs: {use: secure and your own Secret consul-server-tls}
acls.manageSystemACLs: {use: secure, isOn: {{ $on.acls }}}
acls.bootstrapToken.secretName: {use: secure and your own Secret consul-management-acl}
metrics.enabled: {use: monitoring.enabled}
metrics.enableAgentMetrics: {use: monitoring.enabled}
openshift.enabled: {use: "components={openshift}"}
enterpriseLicense.secretName: {use: extraEnvVars with CONSUL_LICENSE}
federation.enabled: {use: external.enabled and extraConfig.retry_join_wan}
peering.enabled: {use: extraConfig.peering}
adminPartitions.enabled: {}
secretsBackend.vault.enabled: {}
{{- end -}}

{{- /*
Returns a line for each value of another chart that does not have its usual effect here.
*/ -}}
{{- define "convene.misleadingValues" -}}
{{- range $name, $counterpart := include "convene.globalCounterparts" . | fromYaml -}}
  {{- $value := $.Values.global -}}
  {{- range splitList "." $name -}}
    {{- if kindIs "map" $value }}{{ $value = get $value . }}{{ else }}{{ $value = "" }}{{ end -}}
  {{- end -}}
  {{- $isSame := eq (toString $value | lower) ($counterpart.same | default "" | lower) -}}
  {{- if or (and $value (not $isSame)) (and (kindIs "bool" $value) $counterpart.isOn) }}
  global.{{ $name }}: ignored. Equivalent in this chart: {{ $counterpart.use | default "none" }}.
  {{- end -}}
{{- end -}}
{{- if regexMatch "(^|/)bitnami[a-z]*/consul$" .Values.image.repository }}
  image.repository: This chart requires hashicorp/consul or a mirror of it. To migrate from Bitnami's chart, see docs/bitnami.md.
{{- end -}}
{{- end -}}

{{- /*
Rejects values of other charts, unless a release may rely on their being ignored. NOTES.txt warns
about those.
*/ -}}
{{- define "convene.validateOtherCharts" -}}
{{- $server := dict
  "replicas" "replicaCount" "bootstrapExpect" "replicaCount" "storage" "persistence.size" "storageClass" "persistence.storageClass"
  "image" "image.repository and image.tag" "resources" "resources" "extraConfig" "extraConfig" "affinity" "affinity"
  "tolerations" "tolerations" "nodeSelector" "nodeSelector" "topologySpreadConstraints" "topologySpreadConstraints"
  "priorityClassName" "priorityClassName" "annotations" "podAnnotations" "extraLabels" "podLabels" "extraVolumes" "extraVolumes"
  "extraEnvironmentVars" "extraEnvVars" "extraContainers" "sidecars" "securityContext" "podSecurityContext"
  "disruptionBudget" "podDisruptionBudget.enabled" "exposeGossipAndRPCPorts" "external.enabled" "logLevel" "extraConfig.log_level"
-}}
{{- $noMesh := "none (there is no service mesh)" -}}
{{- $others := dict
  "connectInject" $noMesh "controller" $noMesh "apiGateway" $noMesh "ingressGateways" $noMesh "meshGateway" $noMesh "terminatingGateways" $noMesh
  "dns" "the Service consul, which serves DNS by default" "syncCatalog" "sync.enabled" "prometheus" "monitoring.enabled"
  "externalServers" "none" "tests" "none"
  "ui.service" "service" "ui.ingress" "ingress" "ui.metrics" "extraConfig.ui_config" "ui.dashboardURLTemplates" "extraConfig.ui_config"
  "client.grpc" $noMesh "client.image" "image.repository and image.tag" "client.join" "client.extraConfig.retry_join"
  "client.nodeMeta" "client.extraConfig.node_meta" "client.exposeGossipPorts" "components={node-address}" "client.snapshotAgent" "backup"
  "client.hostNetwork" "none" "client.dataDirectoryHostPath" "none" "client.affinity" "client.nodeSelector" "client.annotations" "none"
  "client.extraLabels" "commonLabels" "client.extraVolumes" "none" "client.extraEnvironmentVars" "none"
-}}
{{- $lines := "" -}}
{{- range $name, $_ := .Values.server -}}
  {{- $lines = printf "%s\n  server.%s: not supported. Equivalent in this chart: %s." $lines $name (get $server $name | default "none") -}}
{{- end -}}
{{- range $name, $use := $others -}}
  {{- $path := splitList "." $name -}}
  {{- $parent := $.Values -}}
  {{- if gt (len $path) 1 }}{{ $parent = get $.Values (first $path) }}{{ end -}}
  {{- if hasKey $parent (last $path) }}{{ $lines = printf "%s\n  %s: not supported. Equivalent in this chart: %s." $lines $name $use }}{{ end -}}
{{- end -}}
{{- if and .Release.IsInstall .Chart.IsRoot }}{{ $lines = print $lines (include "convene.misleadingValues" .) }}{{ end -}}
{{- with $lines -}}
  {{- fail (printf "These values belong to another chart:\n%s\n\nReplace them with their equivalents: see deploy/README.md. If this chart's servers already have data, remove the values without replacing them, because they never took effect." .) -}}
{{- end -}}
{{- end -}}
