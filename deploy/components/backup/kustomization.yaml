# For deploy/server: saves Consul each hour. A backup is kept only after a test restored it. docs/backups.md has the steps to turn this on,
# and to restore. Backups go where rclone.conf in the Secret consul-backup says, or with components/backup-volume to a volume.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [jobs.yaml]
configMapGenerator:
  - name: consul-backup-scripts
    files: [fetch.sh, lib.sh, restore.sh, save.sh, test.sh, upload.sh]
images:
  - {name: rclone/rclone, newTag: 1.75.2}
replacements:
  # Use the same image as the servers, so that the test shows what they can read.
  - source: {kind: StatefulSet, name: consul-server, fieldPath: "spec.template.spec.containers.[name=consul].image"}
    targets:
      - select: {kind: CronJob, name: consul-backup}
        fieldPaths:
          - "spec.jobTemplate.spec.template.spec.initContainers.[name=save].image"
          - "spec.jobTemplate.spec.template.spec.initContainers.[name=test].image"
      - select: {kind: CronJob, name: consul-restore}
        fieldPaths: &restore
          - "spec.jobTemplate.spec.template.spec.initContainers.[name=save].image"
          - "spec.jobTemplate.spec.template.spec.initContainers.[name=test].image"
          - "spec.jobTemplate.spec.template.spec.containers.[name=restore].image"
      - select: {kind: CronJob, name: consul-restore-preview}
        fieldPaths: *restore
patches:
  - target: {kind: CronJob, name: consul-restore-preview}
    patch: |
      - {op: add, path: /spec/jobTemplate/spec/template/spec/initContainers/1/env/-, value: &preview {name: PREVIEW, value: "yes"}}
      - {op: add, path: /spec/jobTemplate/spec/template/spec/containers/0/env/-, value: *preview}
