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
      # A Pod cannot start on a Windows node, which would block rollouts.
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      # A rollout moves on to the next node only after this node's applications are registered.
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
            # Like the Consul CLI, convene accepts an IPv6 address without brackets here.
            - {name: CONSUL_HTTP_ADDR, value: "$(HOST_IP):8500"}
            # With hostNetwork, the hostname is not the Pod's name.
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # Needed only with ACLs. The token comes from the consul-sync-acl Secret, and needs the
            # policy in deploy/policies/sync.hcl.
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /consul/sync/token}
            - {name: CONVENE_NAMESPACES, valueFrom: {configMapKeyRef: {name: consul-sync, key: namespaces}}}
          resources: {requests: {cpu: 20m, memory: 48Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: sync-token, mountPath: /consul/sync, readOnly: true}]
      volumes:
        - {name: sync-token, secret: {secretName: consul-sync-acl, optional: true}}
