{{- /* Rejects values that would break or expose Consul. */ -}}
{{- define "convene.validateValues" -}}
{{- $components := .Values.components | default list -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $result := include "convene.result" . | fromYaml -}}

{{- range list "fullnameOverride" "nameOverride" -}}
  {{- if index $.Values . -}}
    {{- fail (printf "%s: The servers are always consul-server-0 and so on, since Consul and convene know their data by these names. For a second cluster, choose another namespace." .) -}}
  {{- end -}}
{{- end -}}

{{- /* Until the last security step, servers accept requests without tokens or certificates. */ -}}
{{- if and $on.external $on.anyStep -}}
  {{- fail "external: This would let anybody outside of the cluster change Consul's data, since servers accept requests without tokens and certificates until the last step. Add external after that." -}}
{{- else if and $on.anyStep (not .Values.secure) -}}
  {{- fail "components: the steps need secure=true." -}}
{{- else if and $on.external (not (and $on.acls $on.tls $on.gossipEncryption)) -}}
  {{- fail "external: This would let anybody outside of the cluster change Consul's data. It needs secure=true, or the components acls, gossip-encryption and tls." -}}
{{- else if and (has "secure/step-1" $components) (has "secure/step-2" $components) -}}
  {{- fail "components: secure/step-2 replaces secure/step-1." -}}
{{- else if and .Values.sync.enabled (not .Values.client.enabled) -}}
  {{- fail "sync.enabled: this also needs client.enabled=true." -}}
{{- else if and (.Values.fastFailover).enabled (not $on.kubernetesApi) -}}
  {{- fail "fastFailover.enabled: This needs the Kubernetes API, which the component no-kubernetes-api takes away. Remove one of both." -}}
{{- else if and (eq true (.Values.external).enabled) $on.podIp -}}
  {{- fail "external.enabled: The component pod-ip deletes the servers' own Services, which would be the load balancers. Remove one of both." -}}
{{- end -}}

{{- if and (eq (toString (.Values.service).type) "LoadBalancer") (or (not $on.acls) $on.anyStep) $result.isOpen (not .Values.service.loadBalancerSourceRanges) -}}
  {{- fail "service.type: Consul accepts requests without a token, so a load balancer would let others change its data. Set secure=true, or service.loadBalancerSourceRanges to the networks that may do this." -}}
{{- else if and (.Values.ingress).enabled (eq "true" (toString .Values.ingress.tls)) (not .Values.ingress.hostname) -}}
  {{- fail "ingress.tls: this also needs ingress.hostname." -}}
{{- end -}}

{{- /* A StatefulSet's selector labels are immutable. */ -}}
{{- range $value := list "commonLabels" "podLabels" -}}
  {{- range $label, $_ := index $.Values $value -}}
    {{- if has $label (list "app.kubernetes.io/name" "app.kubernetes.io/component" "convene.dev/reachable" "statefulset.kubernetes.io/pod-name") -}}
      {{- fail (printf "%s: The chart's Services select Pods by the label %s. Choose another label." $value $label) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Kubernetes rejects a Pod with duplicate names. */ -}}
{{- $variables := list "CONVENE_PROBE_PORT" "CONVENE_GRACE_PERIOD" -}}
{{- if $on.acls }}{{ $variables = append $variables "CONSUL_HTTP_TOKEN_FILE" }}{{ end -}}
{{- if $on.tls }}{{ $variables = concat $variables (list "CONSUL_HTTP_ADDR" "CONSUL_CACERT") }}{{ end -}}
{{- if not $on.kubernetesApi }}{{ $variables = append $variables "CONVENE_EXPECT" }}{{ end -}}
{{- $volumes := list "config" "convene" "data" "tmp" -}}
{{- $initContainers := list "consul" "convene" -}}
{{- $containers := $initContainers -}}
{{- range .Values.initContainers }}{{ $containers = append $containers .name }}{{ end -}}
{{- $taken := dict "extraEnvVars" $variables "extraVolumes" $volumes "initContainers" $initContainers "sidecars" $containers -}}
{{- range $value, $names := $taken -}}
  {{- range index $.Values $value -}}
    {{- if has .name $names }}{{ fail (printf "%s: The servers' Pods already have %s. Choose another name." $value .name) }}{{ end -}}
    {{- $names = append $names .name -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraVolumes }}{{ $volumes = append $volumes .name }}{{ end -}}
{{- range .Values.extraVolumeMounts -}}
  {{- if not (has .name $volumes) }}{{ fail (printf "extraVolumeMounts: There is no volume %s. Add it to extraVolumes." .name) }}{{ end -}}
  {{- $path := clean (toString .mountPath) -}}
  {{- if or (has $path (list "/consul/data" "/convene" "/tmp")) (hasPrefix "/consul/config/" (printf "%s/" $path)) -}}
    {{- fail (printf "extraVolumeMounts: The chart itself has a volume at %s. Choose another mountPath. For Consul's settings, use extraConfig." $path) -}}
  {{- end -}}
{{- end -}}
{{- $variables = list "KEEP" "PREVIEW" "RCLONE_CONFIG" -}}
{{- if not .Values.backup.secret }}{{ $variables = concat $variables (list "RCLONE_CONFIG_BACKUP_TYPE" "RCLONE_CONFIG_BACKUP_REMOTE") }}{{ end -}}
{{- range .Values.backup.extraEnvVars -}}
  {{- if has .name $variables -}}
    {{- fail (printf "backup.extraEnvVars: The chart itself sets %s. For a bucket, write rclone.conf into a Secret, and its name into backup.secret." .name) -}}
  {{- end -}}
{{- end -}}

{{- /* Kubernetes also accepts `@hourly`. */ -}}
{{- $schedule := trim .Values.backup.schedule -}}
{{- if not (or (contains "TZ=" $schedule) (hasPrefix "@" $schedule) (eq (len (regexSplit `\s+` $schedule -1)) 5)) -}}
  {{- fail (printf "backup.schedule: cron needs five fields, such as %q, and not %q." "0 * * * *" $schedule) -}}
{{- end -}}

{{- /*
A secret can be a setting's whole value, or part of a string such as "provider=aws
secret_access_key=…".
*/ -}}
{{- $secret := "[a-z_]*(token|secret|secret_id|password|(access|api|private|secret)_key)" -}}
{{- with regexFind (printf `(?i)"(encrypt|tokens|%s)":[\[{]?"[^"]|%s=[^ "]` $secret $secret) (include "convene.extraConfig" . | fromJson | toJson) -}}
  {{- fail (printf "extraConfig: the value of %s would be visible in the Pods. Secrets such as consul-gossip and consul-server-acl are for it: see docs/security.md#secrets." (regexFind "[A-Za-z_]+" .)) -}}
{{- end -}}

{{- range .Values.extraArgs -}}
  {{- if regexMatch (printf `(?i)^-+encrypt$|\b(encrypt|%s)"?\s*[=:]|\btokens"?\s*[=:{]` $secret) . -}}
    {{- fail "extraArgs: A secret would be visible in the Pods. Secrets such as consul-gossip and consul-server-acl are for it: see docs/security.md#secrets." -}}
  {{- end -}}
  {{- /* The certificate and the upgrade checks read these settings from extraConfig. */ -}}
  {{- if regexMatch `^-+(datacenter|domain)(=|$)|^(-+hcl=)?(.*[\s{,])?"?(datacenter|domain)"?\s*[=:]` . -}}
    {{- fail "extraArgs: Set the datacenter or the domain as extraConfig.datacenter or extraConfig.domain, since other parts of the chart need them too." -}}
  {{- end -}}
  {{- with regexFind `^-+(data-dir|dev)(=|$)` . -}}
    {{- fail (printf "extraArgs: With %s, Consul would not keep its data on the volume. Remove this flag." (trimSuffix "=" .)) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
