{{- /*
Scheduled backups and restores. Each Job runs its steps in sequence and stops at the first failure.
The scripts are in deploy/components/backup.
*/ -}}
{{- define "convene.backupJob" -}}
metadata:
  # The annotations disable service mesh sidecars, which would keep the Job from completing.
  {{- $noSidecar := dict "consul.hashicorp.com/connect-inject" "false" "linkerd.io/inject" "disabled" "sidecar.istio.io/inject" "false" }}
  {{- include "convene.podMetadata" (dict "context" .context "component" .component "annotations" $noSidecar) | nindent 2 }}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 1800
  automountServiceAccountToken: false
  {{- if include "convene.backupAccount" .context }}
  serviceAccountName: consul-backup
  {{- end }}
  {{- include "convene.pod" .context | nindent 2 }}
  {{- include "convene.nodes" .context | nindent 2 }}
  initContainers:
    {{- range initial .steps }}
    - {{ . | nindent 6 | trim }}
    {{- end }}
  containers:
    - {{ last .steps | nindent 6 | trim }}
  volumes:
    {{- with .context.Values.backup.secret }}
    - {name: bucket, secret: {secretName: {{ . | quote }}, optional: true}}
    {{- else }}
    - {name: backup, persistentVolumeClaim: {claimName: consul-backup}}
    - {name: bucket, secret: {secretName: consul-backup, optional: true}}
    {{- end }}
    - {name: scripts, configMap: {name: consul-backup-scripts}}
    - {name: tmp, emptyDir: {}}
    - {name: ca, configMap: {name: consul-ca, optional: {{ not .awaitsSecrets }}}}
    {{- if (include "convene.result" .context | fromYaml).verifiesCallers }}
    - {name: tls, secret: {secretName: consul-server-tls}}
    {{- end }}
    - name: tokens
      projected:
        sources:
          {{- range list "consul-management-acl" "consul-server-acl" "consul-client-acl" "consul-sync-acl" }}
          - secret: {name: {{ . }}, optional: {{ not (and $.awaitsSecrets (eq . "consul-management-acl")) }}, items: [{key: token, path: {{ . }}}]}
          {{- end }}
{{- end -}}

{{- /* A step that calls the servers. */ -}}
{{- define "convene.backupServers" -}}
{{- $needsCertificate := (include "convene.result" .context | fromYaml).verifiesCallers -}}
name: {{ .name }}
{{ include "convene.container" (list .context .context.Values.image (dict "requests" (dict "cpu" "10m" "memory" "64Mi"))) }}
command: [sh, /scripts/{{ .script }}.sh{{ with .argument }}, {{ . }}{{ end }}]
workingDir: /tmp
env:
  # The token exists only with ACLs, and the CA certificate only with TLS.
  - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
  - {name: CONSUL_CACERT, value: /ca/ca.pem}
  - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
  {{- if $needsCertificate }}
  - {name: CONSUL_CLIENT_CERT, value: /tls/tls.crt}
  - {name: CONSUL_CLIENT_KEY, value: /tls/tls.key}
  {{- end }}
  {{- if .preview }}
  - {name: PREVIEW, value: "yes"}
  {{- end }}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - {name: scripts, mountPath: /scripts, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  - {name: tokens, mountPath: /tokens, readOnly: true}
  - {name: ca, mountPath: /ca, readOnly: true}
  {{- if $needsCertificate }}
  - {name: tls, mountPath: /tls, readOnly: true}
  {{- end }}
{{- end -}}

{{- /* The step that verifies the backup by restoring it into an empty Consul. */ -}}
{{- define "convene.backupTest" -}}
name: test
# A low CPU request keeps the test restore from starving a server on the same node.
{{ include "convene.container" (list . .Values.image (dict "requests" (dict "cpu" "10m" "memory" "256Mi"))) }}
command: [sh, /scripts/test.sh]
workingDir: /tmp
env:
  # Only Consul Enterprise needs a license. The Secret's name and key follow HashiCorp's docs.
  - {name: CONSUL_LICENSE, valueFrom: {secretKeyRef: {name: consul-ent-license, key: key, optional: true}}}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - {name: scripts, mountPath: /scripts, readOnly: true}
  - {name: tmp, mountPath: /tmp}
{{- end -}}

{{- /* A step that accesses the backup storage. */ -}}
{{- define "convene.backupRclone" -}}
name: {{ .name }}
{{ include "convene.container" (list .context .context.Values.backup.image (dict "requests" (dict "cpu" "10m" "memory" "64Mi"))) }}
command: [sh, /scripts/{{ .name }}.sh]
workingDir: /tmp
env:
  {{- if eq .name "upload" }}
  - {name: KEEP, value: {{ .context.Values.backup.keep | int64 | quote }}}
  {{- end }}
  {{- if not .context.Values.backup.secret }}
  # These environment variables take the place of rclone.conf.
  - {name: RCLONE_CONFIG_BACKUP_TYPE, value: alias}
  - {name: RCLONE_CONFIG_BACKUP_REMOTE, value: /backup}
  {{- end }}
  - {name: RCLONE_CONFIG, value: /config/rclone/rclone.conf}
  {{- if .preview }}
  - {name: PREVIEW, value: "yes"}
  {{- end }}
  {{- with .context.Values.backup.extraEnvVars }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  {{- if not .context.Values.backup.secret }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  - {name: scripts, mountPath: /scripts, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  - {name: bucket, mountPath: /config/rclone, readOnly: true}
{{- end -}}

{{- /*
Returns the annotations of the backup ServiceAccount, which is created only if there are any.
*/ -}}
{{- define "convene.backupAccount" -}}
{{- include "convene.strings" (list .Values.serviceAccount.annotations .Values.backup.serviceAccount.annotations) -}}
{{- end -}}

{{- if .Values.backup.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: consul-backup-scripts
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" .) | nindent 2 }}
data:
  {{- (.Files.Glob "components/backup/*.sh").AsConfig | nindent 2 }}
{{- with include "convene.backupAccount" . }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-backup
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" $ "component" "backup" "annotations" (fromYaml .)) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
{{- if not .Values.backup.secret }}
---
# If you disable backups, `kubectl apply --prune` deletes this PVC and its backups: see
# docs/backups.md#pruning.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: consul-backup
  namespace: {{ .Release.Namespace | quote }}
  # The uninstall command in docs/operate.md skips objects with the label convene.dev/keep. The
  # annotations stop Argo CD, Helm, Flux, kpt, Config Sync and kapp from pruning the backups.
  {{- $labels := dict "convene.dev/keep" "true" }}
  {{- $annotations := dict
    "argocd.argoproj.io/compare-options" "IgnoreExtraneous"
    "argocd.argoproj.io/sync-options" "Prune=false,Delete=false"
    "client.lifecycle.config.k8s.io/deletion" "detach"
    "helm.sh/resource-policy" "keep"
    "kapp.k14s.io/delete-strategy" "orphan"
    "kustomize.toolkit.fluxcd.io/prune" "disabled"
  }}
  {{- include "convene.metadata" (dict "context" . "component" "backup" "labels" $labels "annotations" $annotations) | nindent 2 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.storageClass }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.backup.size }}}}
{{- end }}

{{- $save := include "convene.backupServers" (dict "context" . "name" "save" "script" "save" "argument" "backup.snap") }}
{{- $upload := include "convene.backupRclone" (dict "context" . "name" "upload") }}
{{- $job := dict "context" . "component" "backup" "steps" (list $save (include "convene.backupTest" .) $upload) }}
{{- $backup := include "convene.backupJob" $job }}
{{- /*
In a new installation, the first backup would start before consul-secure has created its token. While
security is being turned on, a changed spec would start a backup whose token Consul does not know yet.
*/}}
{{- $awaitsSecrets := and .Values.secure (not (include "convene.parts" . | fromYaml).anyStep) }}
{{- $firstBackup := include "convene.backupJob" (set $job "awaitsSecrets" $awaitsSecrets) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: consul-backup
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "backup") | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 1
  jobTemplate:
    metadata:
      labels:
        {{- include "convene.strings" (list (dict "app.kubernetes.io/name" "consul" "app.kubernetes.io/component" "backup") .Values.commonLabels) | nindent 8 }}
    spec:
      # No retries: the next scheduled run is the retry.
      backoffLimit: 0
      # A Job that never ends blocks the schedule, and the Pod's deadline does not apply until the
      # Pod has started.
      activeDeadlineSeconds: 3300
      template:
        {{- $backup | nindent 8 }}
---
# An initial backup verifies the config. It also binds the PVC, which `helm install --wait` waits
# for.
apiVersion: batch/v1
kind: Job
metadata:
  # Jobs are immutable, so the name includes a hash of the spec.
  name: consul-backup-{{ fromYaml $firstBackup | toJson | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" . "component" "backup") | nindent 2 }}
spec:
  # Consul may still be starting.
  backoffLimit: 6
  template:
    {{- $firstBackup | nindent 4 }}
{{- range $name := list "consul-restore" "consul-restore-preview" }}
{{- $preview := hasSuffix "preview" $name }}
{{- $save := include "convene.backupServers" (dict "context" $ "name" "save" "script" "save" "argument" "before.snap") }}
{{- $fetch := include "convene.backupRclone" (dict "context" $ "name" "fetch" "preview" $preview) }}
{{- $restore := include "convene.backupServers" (dict "context" $ "name" "restore" "script" "restore" "preview" $preview) }}
---
# This CronJob is never scheduled. It is the template for Jobs that {{ $preview | ternary "only report what a restore would do" "restore a backup" }}.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "convene.metadata" (dict "context" $ "component" "restore") | nindent 2 }}
spec:
  suspend: true
  schedule: "0 0 1 1 *"
  jobTemplate:
    metadata:
      labels:
        {{- include "convene.strings" (list (dict "app.kubernetes.io/name" "consul" "app.kubernetes.io/component" "restore") $.Values.commonLabels) | nindent 8 }}
    spec:
      backoffLimit: 0
      template:
        {{- $steps := list $save $fetch (include "convene.backupTest" $) $restore }}
        {{- include "convene.backupJob" (dict "context" $ "component" "restore" "steps" $steps) | nindent 8 }}
{{- end }}
{{- end }}
