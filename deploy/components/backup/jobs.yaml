# Generated from deploy/templates by `make reference`, which overwrites any edits.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: consul-backup
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/name: consul
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  failedJobsHistoryLimit: 1
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/component: backup
        app.kubernetes.io/name: consul
    spec:
      # No retries: the next scheduled run is the retry.
      backoffLimit: 0
      # A Job that never ends blocks the schedule, and the Pod's deadline does not apply until the
      # Pod has started.
      activeDeadlineSeconds: 3300
      template:
        metadata:
          # The annotations disable service mesh sidecars, which would keep the Job from completing.
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/name: consul
          annotations:
            consul.hashicorp.com/connect-inject: "false"
            linkerd.io/inject: disabled
            sidecar.istio.io/inject: "false"
        spec:
          restartPolicy: Never
          activeDeadlineSeconds: 1800
          automountServiceAccountToken: false
          securityContext:
            fsGroup: 1000
            runAsGroup: 1000
            runAsNonRoot: true
            runAsUser: 100
            seccompProfile:
              type: RuntimeDefault
          nodeSelector:
            kubernetes.io/os: linux
          initContainers:
            - name: save
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/save.sh, backup.snap]
              workingDir: /tmp
              env:
                # The token exists only with ACLs, and the CA certificate only with TLS.
                - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
                - {name: CONSUL_CACERT, value: /ca/ca.pem}
                - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: tokens, mountPath: /tokens, readOnly: true}
                - {name: ca, mountPath: /ca, readOnly: true}
            - name: test
              # A low CPU request keeps the test restore from starving a server on the same node.
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 256Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/test.sh]
              workingDir: /tmp
              env:
                # Only Consul Enterprise needs a license. The Secret's name and key follow HashiCorp's docs.
                - {name: CONSUL_LICENSE, valueFrom: {secretKeyRef: {name: consul-ent-license, key: key, optional: true}}}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          containers:
            - name: upload
              image: rclone/rclone
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/upload.sh]
              workingDir: /tmp
              env:
                - {name: KEEP, value: "30"}
                - {name: RCLONE_CONFIG, value: /config/rclone/rclone.conf}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: bucket, mountPath: /config/rclone, readOnly: true}
          volumes:
            - {name: bucket, secret: {secretName: consul-backup, optional: true}}
            - {name: scripts, configMap: {name: consul-backup-scripts}}
            - {name: tmp, emptyDir: {}}
            - {name: ca, configMap: {name: consul-ca, optional: true}}
            - name: tokens
              projected:
                sources:
                  - secret: {name: consul-management-acl, optional: true, items: [{key: token, path: consul-management-acl}]}
                  - secret: {name: consul-server-acl, optional: true, items: [{key: token, path: consul-server-acl}]}
                  - secret: {name: consul-client-acl, optional: true, items: [{key: token, path: consul-client-acl}]}
                  - secret: {name: consul-sync-acl, optional: true, items: [{key: token, path: consul-sync-acl}]}
---
# This CronJob is never scheduled. It is the template for Jobs that restore a backup.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: consul-restore
  labels:
    app.kubernetes.io/component: restore
    app.kubernetes.io/name: consul
spec:
  suspend: true
  schedule: "0 0 1 1 *"
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/component: restore
        app.kubernetes.io/name: consul
    spec:
      backoffLimit: 0
      template:
        metadata:
          # The annotations disable service mesh sidecars, which would keep the Job from completing.
          labels:
            app.kubernetes.io/component: restore
            app.kubernetes.io/name: consul
          annotations:
            consul.hashicorp.com/connect-inject: "false"
            linkerd.io/inject: disabled
            sidecar.istio.io/inject: "false"
        spec:
          restartPolicy: Never
          activeDeadlineSeconds: 1800
          automountServiceAccountToken: false
          securityContext:
            fsGroup: 1000
            runAsGroup: 1000
            runAsNonRoot: true
            runAsUser: 100
            seccompProfile:
              type: RuntimeDefault
          nodeSelector:
            kubernetes.io/os: linux
          initContainers:
            - name: save
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/save.sh, before.snap]
              workingDir: /tmp
              env:
                # The token exists only with ACLs, and the CA certificate only with TLS.
                - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
                - {name: CONSUL_CACERT, value: /ca/ca.pem}
                - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: tokens, mountPath: /tokens, readOnly: true}
                - {name: ca, mountPath: /ca, readOnly: true}
            - name: fetch
              image: rclone/rclone
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/fetch.sh]
              workingDir: /tmp
              env:
                - {name: RCLONE_CONFIG, value: /config/rclone/rclone.conf}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: bucket, mountPath: /config/rclone, readOnly: true}
            - name: test
              # A low CPU request keeps the test restore from starving a server on the same node.
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 256Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/test.sh]
              workingDir: /tmp
              env:
                # Only Consul Enterprise needs a license. The Secret's name and key follow HashiCorp's docs.
                - {name: CONSUL_LICENSE, valueFrom: {secretKeyRef: {name: consul-ent-license, key: key, optional: true}}}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          containers:
            - name: restore
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/restore.sh]
              workingDir: /tmp
              env:
                # The token exists only with ACLs, and the CA certificate only with TLS.
                - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
                - {name: CONSUL_CACERT, value: /ca/ca.pem}
                - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: tokens, mountPath: /tokens, readOnly: true}
                - {name: ca, mountPath: /ca, readOnly: true}
          volumes:
            - {name: bucket, secret: {secretName: consul-backup, optional: true}}
            - {name: scripts, configMap: {name: consul-backup-scripts}}
            - {name: tmp, emptyDir: {}}
            - {name: ca, configMap: {name: consul-ca, optional: true}}
            - name: tokens
              projected:
                sources:
                  - secret: {name: consul-management-acl, optional: true, items: [{key: token, path: consul-management-acl}]}
                  - secret: {name: consul-server-acl, optional: true, items: [{key: token, path: consul-server-acl}]}
                  - secret: {name: consul-client-acl, optional: true, items: [{key: token, path: consul-client-acl}]}
                  - secret: {name: consul-sync-acl, optional: true, items: [{key: token, path: consul-sync-acl}]}
---
# This CronJob is never scheduled. It is the template for Jobs that only report what a restore would do.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: consul-restore-preview
  labels:
    app.kubernetes.io/component: restore
    app.kubernetes.io/name: consul
spec:
  suspend: true
  schedule: "0 0 1 1 *"
  jobTemplate:
    metadata:
      labels:
        app.kubernetes.io/component: restore
        app.kubernetes.io/name: consul
    spec:
      backoffLimit: 0
      template:
        metadata:
          # The annotations disable service mesh sidecars, which would keep the Job from completing.
          labels:
            app.kubernetes.io/component: restore
            app.kubernetes.io/name: consul
          annotations:
            consul.hashicorp.com/connect-inject: "false"
            linkerd.io/inject: disabled
            sidecar.istio.io/inject: "false"
        spec:
          restartPolicy: Never
          activeDeadlineSeconds: 1800
          automountServiceAccountToken: false
          securityContext:
            fsGroup: 1000
            runAsGroup: 1000
            runAsNonRoot: true
            runAsUser: 100
            seccompProfile:
              type: RuntimeDefault
          nodeSelector:
            kubernetes.io/os: linux
          initContainers:
            - name: save
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/save.sh, before.snap]
              workingDir: /tmp
              env:
                # The token exists only with ACLs, and the CA certificate only with TLS.
                - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
                - {name: CONSUL_CACERT, value: /ca/ca.pem}
                - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: tokens, mountPath: /tokens, readOnly: true}
                - {name: ca, mountPath: /ca, readOnly: true}
            - name: fetch
              image: rclone/rclone
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/fetch.sh]
              workingDir: /tmp
              env:
                - {name: RCLONE_CONFIG, value: /config/rclone/rclone.conf}
                - {name: PREVIEW, value: "yes"}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: bucket, mountPath: /config/rclone, readOnly: true}
            - name: test
              # A low CPU request keeps the test restore from starving a server on the same node.
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 256Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/test.sh]
              workingDir: /tmp
              env:
                # Only Consul Enterprise needs a license. The Secret's name and key follow HashiCorp's docs.
                - {name: CONSUL_LICENSE, valueFrom: {secretKeyRef: {name: consul-ent-license, key: key, optional: true}}}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          containers:
            - name: restore
              image: hashicorp/consul
              resources:
                requests:
                  cpu: 10m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              command: [sh, /scripts/restore.sh]
              workingDir: /tmp
              env:
                # The token exists only with ACLs, and the CA certificate only with TLS.
                - {name: CONSUL_HTTP_TOKEN_FILE, value: /tokens/consul-management-acl}
                - {name: CONSUL_CACERT, value: /ca/ca.pem}
                - {name: CONSUL_TLS_SERVER_NAME, value: localhost}
                - {name: PREVIEW, value: "yes"}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: scripts, mountPath: /scripts, readOnly: true}
                - {name: tmp, mountPath: /tmp}
                - {name: tokens, mountPath: /tokens, readOnly: true}
                - {name: ca, mountPath: /ca, readOnly: true}
          volumes:
            - {name: bucket, secret: {secretName: consul-backup, optional: true}}
            - {name: scripts, configMap: {name: consul-backup-scripts}}
            - {name: tmp, emptyDir: {}}
            - {name: ca, configMap: {name: consul-ca, optional: true}}
            - name: tokens
              projected:
                sources:
                  - secret: {name: consul-management-acl, optional: true, items: [{key: token, path: consul-management-acl}]}
                  - secret: {name: consul-server-acl, optional: true, items: [{key: token, path: consul-server-acl}]}
                  - secret: {name: consul-client-acl, optional: true, items: [{key: token, path: consul-client-acl}]}
                  - secret: {name: consul-sync-acl, optional: true, items: [{key: token, path: consul-sync-acl}]}
