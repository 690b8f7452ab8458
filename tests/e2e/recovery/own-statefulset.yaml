# Servers in which nothing has the chart's name or place.
apiVersion: v1
kind: ConfigMap
metadata: {name: kv-conf}
data:
  server.hcl: |
    data_dir = "/var/lib/kv/state"
    client_addr = "0.0.0.0"
    disable_update_check = true
    ports { server = 9300, serf_lan = 9301, http = 9500 }
---
apiVersion: v1
kind: Service
metadata: {name: kv-peers}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {tier: kv}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kv}
spec:
  serviceName: kv-peers
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {tier: kv}}
  template:
    metadata: {labels: {tier: kv}}
    spec:
      shareProcessNamespace: true
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {tier: kv}}}
      volumes: [{name: conf, configMap: {name: kv-conf}}]
      containers:
        - name: shipper
          image: CONSUL_IMAGE
          command: [sh, -c, "trap exit TERM; sleep 9999 & wait"]
        - name: agent
          image: CONSUL_IMAGE
          command: [sh, -ec, "exec consul agent -server -bootstrap-expect=3 -retry-join=kv-peers -config-dir=/etc/kv"]
          env: [{name: CONVENE_PROBE_PORT, value: "9510"}]
          volumeMounts: [{name: store, mountPath: /var/lib/kv}, {name: conf, mountPath: /etc/kv}]
  volumeClaimTemplates:
    - metadata: {name: store}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
