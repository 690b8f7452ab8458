{{- /*
Rejects changes that Kubernetes or Consul cannot apply to the existing objects, before anything is
modified. The lookups here must never affect the rendered output, because they return nothing under
`helm template` and Argo CD.
*/ -}}
{{- define "convene.validateUpgrade" -}}
{{- $kubectl := printf "kubectl --namespace=%s" .Release.Namespace -}}
{{- $on := include "convene.parts" . | fromYaml -}}
{{- $old := include "convene.runningServers" . | fromJson -}}
{{- $clients := dict -}}
{{- if .Values.client.enabled }}{{ $clients = lookup "apps/v1" "DaemonSet" .Release.Namespace "consul-client" }}{{ end -}}

{{- if $old.pod -}}
  {{- $owner := $old.release | default .Release.Name -}}
  {{- if not $old.isOurs -}}
    {{- fail (printf "The StatefulSet consul-server in the namespace %s was not created by this chart. Choose another namespace." .Release.Namespace) -}}
  {{- else if and .Release.IsInstall (ne $owner .Release.Name) -}}
    {{- fail (printf "The release %s already runs Consul in the namespace %s. A namespace can hold only one release, because the Pod names are fixed and identify the servers' data. Choose another namespace for the release %s, or run `helm uninstall --namespace=%s %s` first, which keeps the data." $owner .Release.Namespace .Release.Name .Release.Namespace $owner) -}}
  {{- end -}}

  {{- $from := include "convene.security" $old.parts -}}
  {{- $to := include "convene.security" $on -}}
  {{- $steps := "secure=false, components={secure/step-1}, components={secure/step-2}, secure=true" -}}
  {{- $hasOnlyKey := eq $from "secure=false,components={gossip-encryption}" -}}
  {{- if $hasOnlyKey }}{{ $steps = replace "secure=false" $from $steps }}{{ end -}}
  {{- if ne $from $to -}}
    {{- if not (or (contains (printf "%s, %s" $from $to) $steps) (contains (printf "%s, %s" $to $from) $steps)) -}}
      {{- fail (printf "secure: The running servers use %s, and cannot communicate with servers that use %s. To keep the current setting, add --set '%s'. To change it, upgrade through these steps one at a time (see docs/security.md#turn-on-security): %s." $from $to $from $steps) -}}
    {{- else if and $hasOnlyKey (ne (toString (.Values.extraConfig).encrypt_verify_outgoing) "true") -}}
      {{- fail "secure: The running servers accept only encrypted gossip, but this step would make restarted servers send it unencrypted. Add extraConfig.encrypt_verify_outgoing=true." -}}
    {{- else if and $clients (eq (toString (.Values.client.updateStrategy).type) "OnDelete") -}}
      {{- fail "client.updateStrategy: Each security step must replace the clients, which OnDelete prevents. Set client.updateStrategy.type=RollingUpdate until the last step has rolled out." -}}
    {{- else if not $old.isUpdated -}}
      {{- fail (printf "secure: The rollout of %s has not reached all servers yet. Wait for it to finish: %s wait statefulset consul-server --for=jsonpath='{.status.updatedReplicas}'=%v --timeout=10m" $from $kubectl $old.count) -}}
    {{- else if lt (dig "status" "updatedNumberScheduled" 0 $clients | int) (dig "status" "desiredNumberScheduled" 0 $clients | int) -}}
      {{- if eq (dig "spec" "updateStrategy" "type" "" $clients) "OnDelete" -}}
        {{- fail (printf "secure: Some clients are outdated, and OnDelete does not replace them. First upgrade with client.updateStrategy.type=RollingUpdate, while keeping %s." $from) -}}
      {{- end -}}
      {{- fail (printf "secure: The rollout of %s has not reached all clients yet. Wait for it to finish: %s rollout status daemonset consul-client" $from $kubectl) -}}
    {{- else if $on.external -}}
      {{- fail "external: Until all servers have restarted, anyone outside the Kubernetes cluster could change Consul's data. Enable external after this security step has rolled out." -}}
    {{- end -}}
  {{- end -}}

  {{- /*
  Servers that Helm adopts may have these settings in a ConfigMap. Without security, their domains
  may differ.
  */ -}}
  {{- if .Release.IsUpgrade -}}
    {{- $new := include "convene.extraConfig" . | fromJson -}}
    {{- range $name := ternary (list "datacenter") (list "datacenter" "domain") (eq $from "secure=false") -}}
      {{- $default := get (dict "datacenter" "dc1" "domain" "consul") $name -}}
      {{- $value := get $old.config $name | default $default | toString | lower -}}
      {{- if ne $value (get $new $name | default $default | toString | lower) -}}
        {{- fail (printf "extraConfig.%s: The running servers use %q, and cannot communicate with servers that use a different value. Set extraConfig.%s=%s." $name $value $name $value) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}

  {{- $service := lookup "v1" "Service" .Release.Namespace "consul-server-0" -}}
  {{- $class := dig "spec" "loadBalancerClass" "" $service -}}
  {{- if and $service $on.podIp -}}
    {{- fail (printf "components: The running servers advertise the addresses of their per-Pod Services, which pod-ip would delete. Remove pod-ip. If you need it, run `helm uninstall --namespace=%s %s`, and then install the release again. Consul is unavailable in between, but keeps its data." .Release.Namespace .Release.Name) -}}
  {{- else if and (eq (dig "spec" "type" "" $service) "LoadBalancer") (not $on.external) (not (dig "metadata" "annotations" "convene.dev/advertise" "" $service)) -}}
    {{- $lines := list
      "external: The running servers advertise the addresses of their load balancers, which exist only with external. Before you remove it, run these commands:\n"
      (printf "  %s annotate services --selector=app.kubernetes.io/name=consul,app.kubernetes.io/component=server convene.dev/advertise=cluster-ip" $kubectl)
      (printf "  %s rollout restart statefulset consul-server" $kubectl)
      (printf "  %s rollout status statefulset consul-server" $kubectl)
    -}}
    {{- $lines | join "\n" | fail -}}
  {{- else if and $on.external (eq (dig "spec" "type" "" $service) "LoadBalancer") (ne (.Values.external.loadBalancerClass | default $class) $class) -}}
    {{- fail (printf "external.loadBalancerClass: Kubernetes cannot change the class of an existing load balancer. Set external.loadBalancerClass=%q." $class) -}}
  {{- else if and $on.external (gt (int $old.count) (int .Values.replicaCount)) -}}
    {{- fail (printf "replicaCount: Servers need their load balancers until they have left the cluster. First run this command, and wait until their Pods are gone: %s scale statefulset consul-server --replicas=%v" $kubectl .Values.replicaCount) -}}
  {{- end -}}
{{- end -}}

{{- /*
Consul loads only files with these extensions. Servers that already run without a key must remain
upgradable.
*/ -}}
{{- if and $on.gossipEncryption (not $old.parts.gossipEncryption) -}}
  {{- with lookup "v1" "Secret" .Release.Namespace "consul-gossip" -}}
    {{- $hasKey := false -}}
    {{- range $name, $text := .data -}}
      {{- if and (regexMatch `\.(json|hcl)$` $name) (b64dec $text | lower | contains "encrypt") }}{{ $hasKey = true }}{{ end -}}
    {{- end -}}
    {{- if not $hasKey -}}
      {{- fail `The Secret consul-gossip contains no key that Consul would load, so gossip would not be encrypted. The Secret needs the entry gossip.json, with the content {"encrypt": "KEY"}: see docs/security.md#your-own-secrets.` -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if and $clients $on.nodeAddress -}}
  {{- $isOpen := false -}}
  {{- range (first $clients.spec.template.spec.containers).ports }}{{ if and .hostPort (eq .protocol "UDP") }}{{ $isOpen = true }}{{ end }}{{ end -}}
  {{- if not $isOpen -}}
    {{- fail (printf "components: On the existing client DaemonSet, Helm would open the host port of node-address for TCP but not for UDP. Run this command, which does not stop the clients, and then retry: %s delete daemonset consul-client --cascade=orphan" $kubectl) -}}
  {{- end -}}
{{- end -}}

{{- $claim := dict -}}
{{- if and .Values.backup.enabled (not .Values.backup.secret) }}{{ $claim = lookup "v1" "PersistentVolumeClaim" .Release.Namespace "consul-backup" }}{{ end -}}
{{- if $claim -}}
  {{- $size := $claim.spec.resources.requests.storage -}}
  {{- $class := $claim.spec.storageClassName | default "" -}}
  {{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" .Release.Name $claim -}}
  {{- if lt (include "convene.number" .Values.backup.size | float64) (include "convene.number" $size | float64) -}}
    {{- fail (printf "backup.size: The existing PVC consul-backup cannot shrink. Set backup.size=%s." $size) -}}
  {{- else if ne (.Values.backup.storageClass | default $class) $class -}}
    {{- fail (printf "backup.storageClass: The StorageClass of the existing PVC consul-backup cannot be changed. Set backup.storageClass=%s." $class) -}}
  {{- else if and (ne $owner .Release.Name) (not $old.pod) -}}
    {{- fail (printf "backup: The PVC consul-backup still belongs to the release %s. To take over its backups, run this command, and then retry:\n\n  %s annotate --overwrite pvc consul-backup meta.helm.sh/release-name=%s" $owner $kubectl .Release.Name) -}}
  {{- end -}}
{{- end -}}

{{- include "convene.validateClusterPorts" . -}}
{{- include "convene.validatePorts" . -}}

{{- /*
Check this last, because the fix is to delete the StatefulSet and rerun the command, which must then
succeed.
*/ -}}
{{- with $old.volume -}}
  {{- $size := .resources.requests.storage -}}
  {{- $class := .storageClassName | default "" -}}
  {{- $wanted := $.Values.persistence -}}
  {{- if or (ne (include "convene.number" $size) (include "convene.number" $wanted.size)) (ne $class $wanted.storageClass) -}}
    {{- $lines := list
      (printf "persistence: Kubernetes cannot change the volumeClaimTemplates of an existing StatefulSet. To keep the current volumes, set persistence.size=%s and persistence.storageClass=%q." $size $class)
      "To change them, run these commands, and then retry. The servers keep running:\n"
      (printf "  for claim in $(%s get pvc --selector=app.kubernetes.io/name=consul,app.kubernetes.io/component=server --output=name); do" $kubectl)
      (printf "    %s patch $claim --patch='{\"spec\":{\"resources\":{\"requests\":{\"storage\":%q}}}}'" $kubectl $wanted.size)
      "  done"
      (printf "  %s delete statefulset consul-server --cascade=orphan\n" $kubectl)
      "If a volume cannot be expanded, or has the wrong StorageClass, replace it afterwards: see docs/storage.md#grow-the-disks."
    -}}
    {{- $lines | join "\n" | fail -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- /*
A rollout cannot change the ports on which the servers reach each other, because the Services would
drop the old ones at once. This compares the Pods rather than their StatefulSet, so that a change
that has stalled can be reverted.
*/ -}}
{{- define "convene.validateClusterPorts" -}}
{{- $ports := (include "convene.result" . | fromYaml).ports -}}
{{- $format := "server=%v and serf_lan=%v" -}}
{{- $wanted := printf $format (int $ports.server) (int $ports.serf_lan) -}}
{{- $running := list -}}
{{- range $number := until 5 -}}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "consul-server-%d" $number) -}}
  {{- $found := dict -}}
  {{- range dig "spec" "containers" list $pod -}}
    {{- if eq .name "consul" }}{{ range .ports }}{{ $_ := set $found (toString .name) (int .containerPort) }}{{ end }}{{ end -}}
  {{- end -}}
  {{- if and $found.server (get $found "serf-lan") (not $pod.metadata.deletionTimestamp) -}}
    {{- $running = append $running (printf $format $found.server (get $found "serf-lan")) -}}
  {{- end -}}
{{- end -}}
{{- if and .Release.IsUpgrade (gt (len $running) 1) (not (has $wanted $running)) -}}
  {{- $lines := list
    (printf "extraConfig.ports or extraArgs: The running servers use the ports %s, and could not reach servers that use %s, so the rollout would stall." (first $running) $wanted)
    "To change these ports, stop all servers with this command, and then retry. Consul is unavailable in between, but keeps its data:\n"
    (printf "  kubectl --namespace=%s delete statefulset consul-server --cascade=foreground" .Release.Namespace)
  -}}
  {{- $lines | join "\n" | fail -}}
{{- end -}}
{{- end -}}

{{- /*
Without server-side apply, as in Helm 3, Service ports are merged by number. If TCP and UDP share a
number, only one of them would be updated.
*/ -}}
{{- define "convene.validatePorts" -}}
{{- $ports := (include "convene.result" . | fromYaml).ports -}}
{{- $settings := dict "dns-tcp" "dns" "dns-udp" "dns" "serf-lan" "serf_lan" "serf-lan-udp" "serf_lan" "serf-wan" "serf_wan" "serf-wan-udp" "serf_wan" -}}
{{- $commands := list -}}
{{- range $name := list "consul" "consul-dns" "consul-server-0" "consul-server-1" "consul-server-2" "consul-server-3" "consul-server-4" -}}
  {{- $service := lookup "v1" "Service" $.Release.Namespace $name -}}
  {{- $operations := list -}}
  {{- range dig "metadata" "managedFields" list $service }}{{ if not .subresource }}{{ $operations = append $operations .operation }}{{ end }}{{ end -}}
  {{- if and $operations (not (has "Apply" $operations)) -}}
    {{- $patch := list -}}
    {{- $moves := false -}}
    {{- range $index, $port := $service.spec.ports -}}
      {{- $setting := get $settings (toString .name) -}}
      {{- $wanted := get $ports $setting | int -}}
      {{- if and $setting (ne $wanted (.targetPort | default .port | int)) -}}
        {{- /*
        An earlier upgrade may have left the UDP port unchanged. That alone is not an error.
        */ -}}
        {{- $moves = or $moves (ne (toString .protocol) "UDP") -}}
        {{- range eq $setting "dns" | ternary (list "targetPort") (list "port" "targetPort") -}}
          {{- $patch = append $patch (dict "op" "add" "path" (printf "/spec/ports/%d/%s" $index .) "value" $wanted) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
    {{- /* DNS is moving back from the consul-dns Service. */ -}}
    {{- $type := $.Values.service.type | default "ClusterIP" -}}
    {{- if and (eq $name "consul") (ne $type "LoadBalancer") (not (toJson $service.spec.ports | contains `"dns-`)) -}}
      {{- $moves = true -}}
      {{- $patch = list (dict "op" "add" "path" "/spec/type" "value" $type) (dict "op" "add" "path" "/spec/loadBalancerSourceRanges" "value" list) -}}
      {{- range list "UDP" "TCP" -}}
        {{- $port := dict "name" (printf "dns-%s" (lower .)) "protocol" . "port" 8600 "targetPort" (int $ports.dns) -}}
        {{- $patch = append $patch (dict "op" "add" "path" "/spec/ports/1" "value" $port) -}}
      {{- end -}}
    {{- end -}}
    {{- if $moves -}}
      {{- $commands = append $commands (printf "  kubectl --namespace=%s patch service %s --type=json --patch='%s'" $.Release.Namespace $name (toJson $patch)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- with $commands -}}
  {{- fail (printf "extraConfig.ports or service.type: A Service port is used for both TCP and UDP, and Helm would update only one of them. Run these commands, and then retry immediately:\n\n%s" (join "\n" .)) -}}
{{- end -}}
{{- end -}}

{{- /*
Returns the configuration of the running servers, from their StatefulSet or, if that was deleted
with `--cascade=orphan`, from their Pods.
*/ -}}
{{- define "convene.runningServers" -}}
{{- $namespace := .Release.Namespace -}}
{{- $labels := dict "app.kubernetes.io/name" "consul" "app.kubernetes.io/component" "server" -}}
{{- $result := dict "parts" dict "config" dict -}}
{{- with lookup "apps/v1" "StatefulSet" $namespace "consul-server" -}}
  {{- $isSeen := eq (int (dig "status" "observedGeneration" 0 .)) (int (dig "metadata" "generation" 0 .)) -}}
  {{- $result = merge $result (dict
    "pod" .spec.template.spec
    "count" (int (dig "status" "replicas" 0 .))
    "isOurs" (eq (toJson .spec.selector.matchLabels) (toJson $labels))
    "isUpdated" (and $isSeen (eq (int (dig "status" "updatedReplicas" 0 .)) (int .spec.replicas)))
    "release" (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .)
    "volume" (first .spec.volumeClaimTemplates).spec
  ) -}}
{{- else -}}
  {{- $revisions := list -}}
  {{- range $number := until 5 -}}
    {{- $pod := lookup "v1" "Pod" $namespace (printf "consul-server-%d" $number) -}}
    {{- $isOurs := eq (toJson (pick (dig "metadata" "labels" dict $pod) "app.kubernetes.io/name" "app.kubernetes.io/component")) (toJson $labels) -}}
    {{- /* Skip Pods that are still terminating after `helm uninstall`. */ -}}
    {{- if and $isOurs (not (dig "metadata" "deletionTimestamp" "" $pod)) -}}
      {{- $revisions = append $revisions (get $pod.metadata.labels "controller-revision-hash") | uniq -}}
      {{- $_ := set $result "pod" $pod.spec -}}
      {{- $_ := set $result "count" (add1 $number) -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $result "isOurs" true -}}
  {{- $_ := set $result "isUpdated" (eq (len $revisions) 1) -}}
{{- end -}}

{{- range dig "pod" "volumes" list $result -}}
  {{- range dig "projected" "sources" list . -}}
    {{- $secrets := dict "consul-gossip" "gossipEncryption" "consul-server-acl" "acls" "consul-server-tls" "tls" -}}
    {{- with get $secrets (dig "secret" "name" "" .) }}{{ $_ := set $result.parts . true }}{{ end -}}
    {{- $map := dig "configMap" "name" "" . -}}
    {{- if hasPrefix "consul-server-config" $map -}}
      {{- $files := dig "data" dict (lookup "v1" "ConfigMap" $namespace $map) -}}
      {{- $_ := set $result.parts "firstStep" (hasKey $files "transition-1.hcl") -}}
      {{- $_ := set $result.parts "anyStep" (hasKey $files "transition.hcl") -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- range dig "pod" "containers" list $result -}}
  {{- range (eq .name "consul") | ternary .args list -}}
    {{- if hasPrefix "-hcl={" . }}{{ $_ := set $result "config" (merge (trimPrefix "-hcl=" . | fromJson) $result.config) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- toJson $result -}}
{{- end -}}

{{- /* Returns the values that produce the security settings of these parts. */ -}}
{{- define "convene.security" -}}
{{- $components := list -}}
{{- if .acls }}{{ $components = append $components "acls" }}{{ end -}}
{{- if .gossipEncryption }}{{ $components = append $components "gossip-encryption" }}{{ end -}}
{{- if .tls }}{{ $components = append $components "tls" }}{{ end -}}
{{- if not $components -}}
  secure=false
{{- else if ne (len $components) 3 -}}
  secure=false,components={ {{- join "," $components -}} }
{{- else if .firstStep -}}
  components={secure/step-1}
{{- else if .anyStep -}}
  components={secure/step-2}
{{- else -}}
  secure=true
{{- end -}}
{{- end -}}
