apiVersion: v1
kind: Pod
metadata:
  name: convene-recover
  # The chart's NetworkPolicy lets Pods with these labels reach the servers.
  labels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: recover}
spec:
  restartPolicy: Never
  # The servers' ServiceAccount has permission to update the cluster marker.
  serviceAccountName: consul-server
  automountServiceAccountToken: true
  securityContext:
    runAsNonRoot: true
    runAsUser: 100
    runAsGroup: 1000
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: convene
      image: convene
      # Without --yes, `convene recover` changes nothing, and only prints what it would do.
      args: [recover]
      terminationMessagePolicy: FallbackToLogsOnError
      env: [{name: POD_NAME, value: consul-server-0}]
      resources: {requests: {cpu: 10m, memory: 64Mi}}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /consul/data}
        - {name: config, mountPath: /consul/config, readOnly: true}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-consul-server-0}}
    # With components/tls, convene needs these certificates to query the other servers for a leader.
    - name: config
      projected:
        sources:
          - {configMap: {name: consul-ca, optional: true}}
          - {secret: {name: consul-server-tls, optional: true}}
