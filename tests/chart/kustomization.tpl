{{- /* Returns the components that correspond to the chart's values, as a kustomization in deploy/. The test in tests/chart/mod.rs renders it in a copy of the chart. */ -}}
apiVersion: v1
kind: Kustomization
namespace: {{ quote .Release.Namespace }}
resources: [server, client]
components:
  {{- if eq .Values.podAntiAffinityPreset "soft" }}
  - components/one-node
  {{- end }}
  {{- if .Values.secure }}
  - components/secure
  {{- end }}
  {{- if .Values.backup.enabled }}
  - components/backup
  - components/backup-volume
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
  {{- range .Values.components }}
  - components/{{ . }}
  {{- end }}
images:
  - {name: hashicorp/consul, newName: docker.io/hashicorp/consul}
  - {name: rclone/rclone, newName: docker.io/rclone/rclone}
# The intended differences between a component and its chart value.
patches:
  {{- if eq .Values.podAntiAffinityPreset "soft" }}
  # Without this, servers installed with kustomize would keep their hard anti-affinity when Helm
  # adopts them.
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - {op: add, path: /spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution, value: null}
  {{- end }}
  {{- if not (has "pod-ip" .Values.components) }}
  # Only the chart knows that the per-Pod Services exist in the clients' namespace.
  - target: {kind: DaemonSet}
    patch: |
      {{- range until 3 }}
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: -retry-join=consul-server-{{ . }}}
      {{- end }}
  {{- end }}
  {{- if has "external" .Values.components }}
  # Only servers that exist need a load balancer.
  - target: {kind: Service, name: "consul-server-[34]"}
    patch: |
      - {op: replace, path: /spec/type, value: ClusterIP}
  {{- end }}
  {{- if .Values.sync.enabled }}
  # The chart has the namespaces as a value, and the component in a ConfigMap.
  - target: {kind: DaemonSet}
    patch: |
      - {op: test, path: /spec/template/spec/containers/1/env/1/valueFrom, value: {configMapKeyRef: {name: consul-sync, key: namespaces}}}
      - {op: replace, path: /spec/template/spec/containers/1/env/1, value: {name: CONVENE_NAMESPACES, value: "a,b", valueFrom: null}}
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
  # The chart has KEEP first, and so does a strategic merge patch.
  - patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: consul-backup}
      spec: {jobTemplate: {spec: {template: {spec: {containers: [{name: upload, env: [{name: KEEP}]}]}}}}}
  {{- end }}
