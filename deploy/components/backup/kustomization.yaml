# For deploy/server: takes hourly backups, and keeps each only after a successful test restore.
# Backups go to the remote configured by rclone.conf in the consul-backup Secret, or to a volume
# with components/backup-volume. See docs/backups.md for setup and restore.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [jobs.yaml]
configMapGenerator:
  - name: consul-backup-scripts
    files: [fetch.sh, lib.sh, restore.sh, save.sh, test.sh, upload.sh]
images:
  - {name: rclone/rclone, newTag: 1.75.2}
replacements:
  # Use the servers' image, so that the test restore proves that they can read the backup.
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
