apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: consul-sync
  labels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: sync}
spec:
  selector: {matchLabels: &labels {app.kubernetes.io/name: consul, app.kubernetes.io/component: sync}}
  template:
    metadata: {labels: *labels}
    spec:
      serviceAccountName: consul-sync
      automountServiceAccountToken: true
      # A rollout would stop at a node with Windows, since no Pod could start there.
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      # During a rollout, the next node's Pod is replaced only when all applications of this node are registered.
      readinessGates: [{conditionType: convene.dev/registered}]
      securityContext:
        runAsNonRoot: true
        runAsUser: 100
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: sync
          image: convene
          args: [sync]
          env:
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            # convene accepts an IPv6 address here without brackets, as Consul's own command does.
            - {name: CONSUL_HTTP_ADDR, value: "$(HOST_IP):8500"}
            # With hostNetwork, `sync` cannot find out the name of its Pod.
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # You need this token only with ACLs. It comes from the Secret consul-sync-acl, and needs the policy deploy/policies/sync.hcl.
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/sync/token}
          resources: {requests: {cpu: 20m, memory: 48Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: sync-token, mountPath: /consul/sync, readOnly: true}]
      volumes:
        - {name: sync-token, secret: {secretName: consul-sync-acl, optional: true}}
