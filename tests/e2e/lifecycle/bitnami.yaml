# Imitates a release of Bitnami's chart with a gossipKey: the official Consul image with that
# chart's names, labels and preStop hook.
apiVersion: v1
kind: Secret
metadata: {name: consul-gossip-key}
stringData: {gossip-key: pXoaLOJmaSWyGqaGcbFhyEqxxlMF7r5C2R1vLD2xI4o=}
---
apiVersion: v1
kind: Service
metadata: {name: consul-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ports: [{name: http, port: 8500}, {name: serflan-tcp, port: 8301}, {name: rpc-server, port: 8300}]
  selector: {app.kubernetes.io/instance: consul, app.kubernetes.io/name: consul}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: consul, labels: &labels {app.kubernetes.io/instance: consul, app.kubernetes.io/name: consul}}
spec:
  selector: {matchLabels: *labels}
  replicas: 3
  podManagementPolicy: Parallel
  serviceName: consul-headless
  template:
    metadata: {labels: *labels}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: consul
          image: CONSUL_IMAGE
          command: [consul, agent, -server, -bootstrap-expect=3, -data-dir=/bitnami/consul, -client=0.0.0.0, -bind=$(POD_IP),
            -retry-join=consul-headless, -retry-interval=3s, -encrypt=$(KEY), -disable-keyring-file,
            "-hcl=disable_update_check = true performance { raft_multiplier = 1 }"]
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: KEY, valueFrom: {secretKeyRef: {name: consul-gossip-key, key: gossip-key}}}
          readinessProbe: {httpGet: {path: /v1/agent/members, port: 8500}, periodSeconds: 3, timeoutSeconds: 5}
          resources: {requests: {cpu: 100m}}
          lifecycle: {preStop: {exec: {command: [consul, leave]}}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /bitnami/consul}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
