# Each Job runs its steps in sequence and stops at the first failure.
apiVersion: v1
kind: List
items:
  - apiVersion: batch/v1
    kind: CronJob
    metadata:
      name: consul-backup
      labels: &backup {app.kubernetes.io/name: consul, app.kubernetes.io/component: backup}
    spec:
      schedule: "0 * * * *"
      concurrencyPolicy: Forbid
      failedJobsHistoryLimit: 1
      jobTemplate:
        metadata: {labels: *backup}
        spec:
          # No retries: the next scheduled run is the retry.
          backoffLimit: 0
          template:
            metadata:
              labels: *backup
              # A service mesh sidecar never exits, so the Job would never complete.
              annotations: &no-sidecar
                consul.hashicorp.com/connect-inject: "false"
                linkerd.io/inject: disabled
                sidecar.istio.io/inject: "false"
            spec: &pod
              restartPolicy: Never
              activeDeadlineSeconds: 1800
              automountServiceAccountToken: false
              nodeSelector: {kubernetes.io/os: linux}
              securityContext:
                runAsNonRoot: true
                runAsUser: 100
                runAsGroup: 1000
                fsGroup: 1000
                seccompProfile: {type: RuntimeDefault}
              initContainers:
                - &save
                  name: save
                  image: hashicorp/consul
                  command: [sh, /scripts/save.sh, backup.snap]
                  workingDir: /tmp
                  env: &servers
                    # The token is needed only with ACLs, and the CA certificate only with TLS.
                    - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
                    - {name: CONSUL_CACERT, value: /ca/ca.pem}
                    - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
                  terminationMessagePolicy: FallbackToLogsOnError
                  resources: &small {requests: {cpu: 10m, memory: 64Mi}}
                  securityContext: &restricted
                    allowPrivilegeEscalation: false
                    readOnlyRootFilesystem: true
                    capabilities: {drop: [ALL]}
                  volumeMounts: &secrets
                    - {name: scripts, mountPath: /scripts, readOnly: true}
                    - {name: tmp, mountPath: /tmp}
                    - {name: tokens, mountPath: /tokens, readOnly: true}
                    - {name: ca, mountPath: /ca, readOnly: true}
                - &test
                  name: test
                  image: hashicorp/consul
                  command: [sh, /scripts/test.sh]
                  workingDir: /tmp
                  env:
                    # Only Consul Enterprise needs a license. The Secret's name and key follow
                    # HashiCorp's docs.
                    - {name: CONSUL_LICENSE, valueFrom: {secretKeyRef: {name: consul-ent-license, key: key, optional: true}}}
                  terminationMessagePolicy: FallbackToLogsOnError
                  # A low CPU request keeps the test restore from starving a server on the same
                  # node.
                  resources: {requests: {cpu: 10m, memory: 256Mi}}
                  securityContext: *restricted
                  volumeMounts:
                    - {name: scripts, mountPath: /scripts, readOnly: true}
                    - {name: tmp, mountPath: /tmp}
              containers:
                - &rclone
                  name: upload
                  image: rclone/rclone
                  command: [sh, /scripts/upload.sh]
                  workingDir: /tmp
                  env:
                    - &rclone-conf {name: RCLONE_CONFIG, value: /config/rclone/rclone.conf}
                    - {name: KEEP, value: "30"}
                  terminationMessagePolicy: FallbackToLogsOnError
                  resources: *small
                  securityContext: *restricted
                  volumeMounts: &bucket
                    - {name: scripts, mountPath: /scripts, readOnly: true}
                    - {name: tmp, mountPath: /tmp}
                    - {name: bucket, mountPath: /config/rclone, readOnly: true}
              volumes: &volumes
                - {name: scripts, configMap: {name: consul-backup-scripts}}
                - {name: tmp, emptyDir: {}}
                - {name: ca, configMap: {name: consul-ca, optional: true}}
                - {name: bucket, secret: {secretName: consul-backup, optional: true}}
                - name: tokens
                  projected:
                    sources:
                      - secret: {name: consul-management-acl, optional: true, items: [{key: token, path: consul-management-acl}]}
                      - secret: {name: consul-server-acl, optional: true, items: [{key: token, path: consul-server-acl}]}
                      - secret: {name: consul-client-acl, optional: true, items: [{key: token, path: consul-client-acl}]}
                      - secret: {name: consul-sync-acl, optional: true, items: [{key: token, path: consul-sync-acl}]}
  # This CronJob is never scheduled. It is the template for restore Jobs.
  - apiVersion: batch/v1
    kind: CronJob
    metadata:
      name: consul-restore
      labels: &restore {app.kubernetes.io/name: consul, app.kubernetes.io/component: restore}
    spec: &suspended
      suspend: true
      schedule: "0 0 1 1 *"
      jobTemplate:
        metadata: {labels: *restore}
        spec:
          backoffLimit: 0
          template:
            metadata: {labels: *restore, annotations: *no-sidecar}
            spec:
              <<: *pod
              initContainers:
                - {<<: *save, command: [sh, /scripts/save.sh, before.snap]}
                - {<<: *rclone, name: fetch, command: [sh, /scripts/fetch.sh], env: [*rclone-conf]}
                - *test
              containers:
                - {<<: *save, name: restore, command: [sh, /scripts/restore.sh]}
  # The template for preview Jobs, which only report what a restore would do.
  - apiVersion: batch/v1
    kind: CronJob
    metadata:
      name: consul-restore-preview
      labels: *restore
    spec: *suspended
