{{- /* Returns the chart's values as a kustomization in deploy/. The test in tests/chart/mod.rs renders it in a copy of the chart. */ -}}
{{- $secure := .Values.secure -}}
{{- $components := without (.Values.components | default list | uniq) "openshift" -}}
{{- if $secure }}{{ $components = without $components "acls" "gossip-encryption" "tls" }}{{ end -}}
{{- $config := include "convene.extraConfig" . | fromJson -}}
{{- /* All agents must agree on these two. */ -}}
{{- $names := pick $config "datacenter" "domain" -}}
{{- $nodes := dict -}}
{{- range $field := list "nodeSelector" "tolerations" }}{{ with get $.Values $field }}{{ $_ := set $nodes $field . }}{{ end }}{{ end -}}
apiVersion: v1
kind: Kustomization
namespace: {{ quote .Release.Namespace }}
resources:
  - server
  {{- if .Values.client.enabled }}
  - client
  {{- end }}
components:
  {{- if eq .Values.podAntiAffinityPreset "soft" }}
  - components/one-node
  {{- end }}
  {{- if $secure }}
  - components/secure
  {{- end }}
  {{- if .Values.backup.enabled }}
  - components/backup
  {{- if not .Values.backup.secret }}
  - components/backup-volume
  {{- end }}
  {{- end }}
  {{- if .Values.monitoring.enabled }}
  - components/monitoring
  {{- end }}
  {{- if .Values.fastFailover.enabled }}
  - components/fast-failover
  {{- end }}
  {{- if .Values.sync.enabled }}
  - components/sync
  {{- end }}
  {{- range $components }}
  - components/{{ . }}
  {{- end }}
  {{- if has "openshift" (.Values.components | default list) }}
  - components/openshift
  {{- end }}
images:
  {{- range $name, $image := dict "convene" .Values.conveneImage "hashicorp/consul" .Values.image "rclone/rclone" .Values.backup.image }}
  - name: {{ $name }}
    newName: {{ quote $image.repository }}
    {{ ternary "digest" "newTag" (hasPrefix "sha256:" $image.tag) }}: {{ quote $image.tag }}
  {{- end }}
patches:
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - {op: replace, path: /spec/replicas, value: {{ .Values.replicaCount }}}
      - {op: replace, path: /spec/template/spec/containers/0/resources, value: {{ toJson .Values.resources }}}
      - {op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: {{ quote .Values.persistence.size }}}
      {{- if eq .Values.podAntiAffinityPreset "soft" }}
      # Without this line, servers installed with kustomize would keep their hard anti-affinity when
      # Helm adopts them.
      - {op: add, path: /spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution, value: null}
      {{- end }}
      {{- with .Values.persistence.storageClass }}
      - {op: add, path: /spec/volumeClaimTemplates/0/spec/storageClassName, value: {{ quote . }}}
      {{- end }}
      {{- with .Values.priorityClassName }}
      - {op: add, path: /spec/template/spec/priorityClassName, value: {{ quote . }}}
      {{- end }}
      {{- with $config }}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: {{ include "convene.argument" . }}}
      {{- end }}
  {{- if eq (int .Values.replicaCount) 1 }}
  - patch: |
      {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: consul-server}, $patch: delete}
  {{- end }}
  {{- if has "external" $components }}
  # Only servers that exist need a load balancer.
  - target: {kind: Service, name: "consul-server-[{{ .Values.replicaCount }}-9]"}
    patch: |
      - {op: replace, path: /spec/type, value: ClusterIP}
  {{- end }}
  {{- if has "no-kubernetes-api" $components }}
  {{- $env := printf "[{name: CONVENE_EXPECT, value: %q}]" (toString .Values.replicaCount) }}
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: consul-server}
      spec: {template: {spec: {initContainers: [{name: convene, env: {{ $env }}}], containers: [{name: consul, env: {{ $env }}}]}}}
  {{- end }}
  {{- with $names }}
  {{- if $.Values.client.enabled }}
  - target: {kind: DaemonSet, name: consul-client}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: {{ include "convene.argument" . }}}
  {{- end }}
  {{- if $secure }}
  - target: {kind: Deployment, name: consul-secure}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: EXTRA_CONFIG, value: {{ toJson . | toJson }}}}
  {{- end }}
  {{- end }}
  {{- if and $secure .Values.monitoring.enabled }}
  - target: {kind: PodMonitor, name: consul-server}
    patch: |
      - {op: add, path: /spec/podMetricsEndpoints/1/authorization, value: {credentials: {name: consul-probe-acl, key: token}}}
  {{- end }}
  {{- if .Values.sync.enabled }}
  # These objects are cluster-scoped, so their names must be unique per release.
  - target: {kind: "ClusterRole|ClusterRoleBinding", name: consul-sync}
    options: {allowNameChange: true}
    patch: |
      - {op: replace, path: /metadata/name, value: consul-sync-{{ .Release.Namespace }}}
  - target: {kind: ClusterRoleBinding}
    patch: |
      - {op: replace, path: /roleRef/name, value: consul-sync-{{ .Release.Namespace }}}
  {{- end }}
  {{- if .Values.backup.enabled }}
  - patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: consul-backup}
      spec:
        schedule: {{ quote .Values.backup.schedule }}
        jobTemplate: {spec: {template: {spec: {containers: [{name: upload, env: [{name: KEEP, value: {{ .Values.backup.keep | int64 | toString | quote }}}]}]}}}}
  {{- with .Values.backup.secret }}
  - target: {kind: CronJob}
    patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: any}
      spec: {jobTemplate: {spec: {template: {spec: {volumes: [{name: bucket, secret: {secretName: {{ quote . }}}}]}}}}}
  {{- else }}
  - target: {kind: PersistentVolumeClaim, name: consul-backup}
    patch: |
      - {op: replace, path: /spec/resources/requests/storage, value: {{ quote .Values.backup.size }}}
      {{- with .Values.backup.storageClass }}
      - {op: add, path: /spec/storageClassName, value: {{ quote . }}}
      {{- end }}
  {{- end }}
  {{- end }}
  {{- with $nodes }}
  - target: {kind: "StatefulSet|Deployment"}
    patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: any}
      spec: {template: {spec: {{ toJson . }}}}
  - target: {kind: CronJob}
    patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: any}
      spec: {jobTemplate: {spec: {template: {spec: {{ toJson . }}}}}}
  {{- end }}
  {{- with .Values.imagePullSecrets }}
  - target: {kind: "StatefulSet|Deployment|DaemonSet"}
    patch: |
      - {op: add, path: /spec/template/spec/imagePullSecrets, value: {{ toJson . }}}
  - target: {kind: CronJob}
    patch: |
      - {op: add, path: /spec/jobTemplate/spec/template/spec/imagePullSecrets, value: {{ toJson . }}}
  {{- end }}
