# A typical hand-written manifest without convene, which `make bench-node` passes through
# `convene inject --fast-failover`. It keeps Consul's default Raft timing, and has a Service of its
# own for applications.
apiVersion: v1
kind: Service
metadata: {name: consul-server}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
---
apiVersion: v1
kind: Service
metadata: {name: consul}
spec:
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports: [{name: http, port: 8500}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: consul-server}
spec:
  serviceName: consul-server
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: &labels {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
  template:
    metadata: {labels: *labels}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: *labels}
      containers:
        - name: consul
          image: hashicorp/consul
          args: [agent, -server, -bootstrap-expect=3, -retry-join=consul-server, -client=0.0.0.0, -hcl=disable_update_check=true]
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          volumeMounts: [{name: data, mountPath: /consul/data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
