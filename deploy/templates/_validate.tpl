{{- /* Rejects values that would break or expose Consul. */ -}}
{{- define "convene.validateValues" -}}
{{- $components := .Values.components | default list -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $result := include "convene.result" . | fromYaml -}}

{{- if not .Values.replicaCount -}}
  {{- fail (printf "replicaCount: The chart needs 1, 3 or 5 servers. To stop all servers and keep their data, run: kubectl --namespace=%s scale statefulset consul-server --replicas=0" .Release.Namespace) -}}
{{- end -}}

{{- range list "fullnameOverride" "nameOverride" -}}
  {{- if index $.Values . -}}
    {{- fail (printf "%s: This value is not supported. The servers are always named consul-server-0 and so on, because these names identify their data. For a second cluster, use another namespace." .) -}}
  {{- end -}}
{{- end -}}

{{- /* Until the last security step, servers accept requests without tokens or certificates. */ -}}
{{- if and $on.external $on.anyStep -}}
  {{- fail "external: Anyone outside the Kubernetes cluster could change Consul's data, because the servers accept requests without tokens or certificates until the last security step. Enable external after that step." -}}
{{- else if and $on.anyStep (not .Values.secure) -}}
  {{- fail "components: secure/step-1 and secure/step-2 require secure=true." -}}
{{- else if and $on.external (not (and $on.acls $on.tls $on.gossipEncryption)) -}}
  {{- fail "external: Anyone outside the Kubernetes cluster could change Consul's data. Set secure=true, or add the components acls, gossip-encryption and tls." -}}
{{- else if and (has "secure/step-1" $components) (has "secure/step-2" $components) -}}
  {{- fail "components: secure/step-1 and secure/step-2 cannot be combined. Replace step-1 with step-2." -}}
{{- else if and .Values.sync.enabled (not .Values.client.enabled) -}}
  {{- fail "sync.enabled: This requires client.enabled=true." -}}
{{- else if and .Values.sync.enabled (not .Values.sync.namespaces) -}}
  {{- fail "sync.namespaces: List the namespaces whose Pods may register services in Consul, or set \"*\" for all. Pods in these namespaces can register under each other's service names." -}}
{{- else if and .Values.sync.enabled (regexMatch `\*,|,\*` (join "," .Values.sync.namespaces)) -}}
  {{- fail "sync.namespaces: \"*\" allows all namespaces, so it cannot be combined with names." -}}
{{- else if and .Values.fastFailover.enabled (not $on.kubernetesApi) -}}
  {{- fail "fastFailover.enabled: This requires access to the Kubernetes API, which the component no-kubernetes-api removes. Use only one of the two." -}}
{{- else if and (eq true .Values.external.enabled) $on.podIp -}}
  {{- fail "external.enabled: This turns the per-Pod Services into load balancers, but the component pod-ip removes those Services. Use only one of the two." -}}
{{- end -}}

{{- if and (eq (toString .Values.service.type) "LoadBalancer") (or (not $on.acls) $on.anyStep) $result.isOpen (not .Values.service.loadBalancerSourceRanges) -}}
  {{- fail "service.type: Consul accepts requests without a token, so a load balancer would let anyone who can reach it change the data. Set secure=true, or restrict access with service.loadBalancerSourceRanges." -}}
{{- else if and .Values.ingress.enabled (not .Values.ingress.tls) (not (kindIs "bool" .Values.ingress.tls)) -}}
  {{- fail "ingress.tls: Tokens pass through the Ingress. Set this value to true, or to a list of certificates. Set it to false only if the Ingress controller or a load balancer has its own certificate, or if you accept plain HTTP." -}}
{{- else if and .Values.ingress.enabled (eq "true" (toString .Values.ingress.tls)) (not .Values.ingress.hostname) -}}
  {{- fail "ingress.tls: This requires ingress.hostname." -}}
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
    {{- if has .name $names }}{{ fail (printf "%s: The name %s is already used in the server Pods. Choose another name." $value .name) }}{{ end -}}
    {{- $names = append $names .name -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraVolumes }}{{ $volumes = append $volumes .name }}{{ end -}}
{{- range .Values.extraVolumeMounts -}}
  {{- if not (has .name $volumes) }}{{ fail (printf "extraVolumeMounts: There is no volume %s. Add it to extraVolumes." .name) }}{{ end -}}
  {{- $path := clean (toString .mountPath) -}}
  {{- if or (has $path (list "/consul/data" "/convene" "/tmp")) (hasPrefix "/consul/config/" (printf "%s/" $path)) -}}
    {{- fail (printf "extraVolumeMounts: %s conflicts with a volume that the chart mounts. Choose another mountPath. To configure Consul, use extraConfig. For secret settings, mount the Secret elsewhere, and load it with -config-dir in extraArgs: see docs/security.md#other-secret-settings." $path) -}}
  {{- end -}}
{{- end -}}
{{- $variables = list "KEEP" "PREVIEW" "RCLONE_CONFIG" -}}
{{- if not .Values.backup.secret }}{{ $variables = concat $variables (list "RCLONE_CONFIG_BACKUP_TYPE" "RCLONE_CONFIG_BACKUP_REMOTE") }}{{ end -}}
{{- range .Values.backup.extraEnvVars -}}
  {{- if has .name $variables -}}
    {{- fail (printf "backup.extraEnvVars: The chart already sets %s. To back up to a bucket, store rclone.conf in a Secret, and set backup.secret to that Secret's name." .name) -}}
  {{- end -}}
{{- end -}}

{{- /* Kubernetes also accepts `@hourly`. */ -}}
{{- $schedule := trim .Values.backup.schedule -}}
{{- if not (or (contains "TZ=" $schedule) (hasPrefix "@" $schedule) (eq (len (regexSplit `\s+` $schedule -1)) 5)) -}}
  {{- fail (printf "backup.schedule: Expected a cron schedule with five fields, such as %q, but got %q." "0 * * * *" $schedule) -}}
{{- end -}}

{{- /*
A secret can be a setting's whole value, or part of a string such as "provider=aws
secret_access_key=…".
*/ -}}
{{- $secret := "[a-z_]*(token|secret|secret_id|password|(access|api|private|secret)_key)" -}}
{{- $secretInJson := printf `(?i)"(encrypt|tokens|%s)":[\[{]?"[^"]|%s=[^ "]` $secret $secret -}}
{{- with regexFind $secretInJson (include "convene.extraConfig" . | fromJson | toJson) -}}
  {{- fail (printf "extraConfig: The value of %s would be visible in the Pod spec. Store it in a Secret, mount that outside /consul/config with extraVolumeMounts, and load it with -config-dir in extraArgs: see docs/security.md#other-secret-settings." (regexFind "[A-Za-z_]+" .)) -}}
{{- end -}}

{{- $clientConfig := include "convene.clientConfig" . | fromJson -}}
{{- with regexFind $secretInJson (toJson $clientConfig) -}}
  {{- fail (printf "client.extraConfig: The value of %s would be visible in the Pod spec. Remove it. With secure=true, the clients get their token and the gossip key from Secrets: see docs/security.md#secrets." (regexFind "[A-Za-z_]+" .)) -}}
{{- end -}}
{{- range $name, $_ := $clientConfig -}}
  {{- if has (lower $name) (list "datacenter" "domain") -}}
    {{- fail (printf "client.extraConfig.%s: This setting must be the same on all agents. Set extraConfig.%s, which also applies to the clients." $name (lower $name)) -}}
  {{- else if has (lower $name) (list "data_dir" "ports") -}}
    {{- fail (printf "client.extraConfig.%s: The clients' volumes and host ports depend on the default. Remove this setting." $name) -}}
  {{- end -}}
{{- end -}}
{{- if ((.Values.client.updateStrategy).rollingUpdate).maxSurge | default 0 | toString | regexMatch "[1-9]" -}}
  {{- fail "client.updateStrategy.rollingUpdate.maxSurge: A new client cannot start while the old one holds the node's host port, so the rollout would never finish. Use maxUnavailable instead." -}}
{{- end -}}

{{- range .Values.extraArgs -}}
  {{- if regexMatch (printf `(?i)^-+encrypt$|\b(encrypt|%s)"?\s*[=:]|\btokens"?\s*[=:{]` $secret) . -}}
    {{- fail "extraArgs: A flag contains a secret, which would be visible in the Pod spec. Store it in a Secret, mount that outside /consul/config with extraVolumeMounts, and load it with -config-dir in extraArgs: see docs/security.md#other-secret-settings." -}}
  {{- end -}}
  {{- /* The certificate and the upgrade checks read these settings from extraConfig. */ -}}
  {{- if regexMatch `^-+(datacenter|domain)(=|$)|^(-+hcl=)?(.*[\s{,])?"?(datacenter|domain)"?\s*[=:]` (include "convene.withoutComments" .) -}}
    {{- fail "extraArgs: Set the datacenter or the domain with extraConfig.datacenter or extraConfig.domain, because other parts of the chart need them too." -}}
  {{- end -}}
  {{- with regexFind `^-+(data-dir|dev)(=|$)` . -}}
    {{- fail (printf "extraArgs: With %s, Consul would not keep its data on the volume. Remove this flag." (trimSuffix "=" .)) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
