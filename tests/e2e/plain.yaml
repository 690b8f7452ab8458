# A typical hand-written manifest for three servers without convene. The tests select them by the
# `component` label.
apiVersion: v1
kind: Service
metadata: {name: consul}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: consul}, ports: [{name: http, port: 8500}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: consul, labels: {app.kubernetes.io/component: server}}
spec:
  serviceName: consul
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: &labels {app: consul, app.kubernetes.io/component: server}}
  template:
    metadata: {labels: *labels}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: consul
          image: CONSUL_IMAGE
          args: [agent, -server, -bootstrap-expect=3, -retry-join=consul, -client=0.0.0.0, -advertise=$(POD_IP)]
          env:
            # Consul auto-detects only IPv4 addresses.
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            # Otherwise the image's entrypoint runs chown and su-exec, which require root.
            - {name: CONSUL_DISABLE_PERM_MGMT, value: "true"}
          envFrom: [{configMapRef: {name: consul, optional: true}}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /consul/data}, {name: config, mountPath: /consul/config}]
      volumes: [{name: config, secret: {secretName: consul, optional: true}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
