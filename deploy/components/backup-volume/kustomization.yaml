# For components/backup: stores backups on the consul-backup PVC instead of in a bucket. Choose a
# StorageClass whose volumes survive the loss of this Kubernetes cluster, such as NFS. The backups
# are not encrypted.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [volume.yaml]
patches:
  - target: {kind: CronJob, name: consul-backup}
    patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: any}
      spec:
        jobTemplate:
          spec:
            template:
              spec:
                containers:
                  - name: upload
                    # These environment variables take the place of rclone.conf.
                    env: [{name: RCLONE_CONFIG_BACKUP_TYPE, value: alias}, {name: RCLONE_CONFIG_BACKUP_REMOTE, value: /backup}]
                    volumeMounts: [{name: backup, mountPath: /backup}]
                volumes: [{name: backup, persistentVolumeClaim: {claimName: consul-backup}}]
  - target: {kind: CronJob, name: "consul-restore(-preview)?"}
    patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: any}
      spec:
        jobTemplate:
          spec:
            template:
              spec:
                # List every init container, or kustomize would move `fetch` to the front.
                initContainers:
                  - name: save
                  - name: fetch
                    env: [{name: RCLONE_CONFIG_BACKUP_TYPE, value: alias}, {name: RCLONE_CONFIG_BACKUP_REMOTE, value: /backup}]
                    volumeMounts: [{name: backup, mountPath: /backup}]
                  - name: test
                volumes: [{name: backup, persistentVolumeClaim: {claimName: consul-backup}}]
