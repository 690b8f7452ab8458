# An S3-compatible server.
apiVersion: v1
kind: Pod
metadata: {name: bucket, labels: {app: bucket}}
spec:
  securityContext: {runAsNonRoot: true, runAsUser: 100, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
  terminationGracePeriodSeconds: 1
  containers:
    - name: bucket
      image: RCLONE_IMAGE
      command: [rclone, serve, s3, "--auth-key=key,secret", "--addr=:8080", /data]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, emptyDir: {}}]
---
apiVersion: v1
kind: Service
metadata: {name: bucket}
spec: {selector: {app: bucket}, ports: [{port: 8080}]}
