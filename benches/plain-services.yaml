# The best that plain Consul can do, and the main baseline of `make bench-cluster`. Each server
# advertises the ClusterIP of a per-Pod Service and never leaves the cluster. Elections and the
# readiness probe are as fast as in deploy/server.
apiVersion: v1
kind: Service
metadata: {name: consul-server-0}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-server-0}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata: {name: consul-server-1}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-server-1}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata: {name: consul-server-2}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: consul-server-2}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: serf-lan-udp, port: 8301, protocol: UDP}
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata: {name: consul-server}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: http, port: 8500}
---
apiVersion: v1
kind: Service
metadata: {name: consul}
spec:
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports: [{name: http, port: 8500}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: consul-server-config}
data:
  server.hcl: |
    server               = true
    bootstrap_expect     = 3
    leave_on_terminate   = false
    client_addr          = "0.0.0.0"
    disable_update_check = true
    autopilot { cleanup_dead_servers = false }
    ports { serf_wan = -1 }
    performance {
      raft_multiplier  = 1
      rpc_hold_timeout = "3s"
    }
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
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: *labels}
      # Like the other setups, this one has an init container. It gives DNS time to publish the Pod
      # IP.
      initContainers:
        - name: before
          image: hashicorp/consul
          command: [consul, version]
      containers:
        - name: consul
          image: hashicorp/consul
          # The kubelet publishes each Service's ClusterIP as an environment variable.
          command:
            - sh
            - -c
            - |
              eval ip=\$CONSUL_SERVER_${HOSTNAME##*-}_SERVICE_HOST
              exec consul agent -data-dir=/consul/data -config-dir=/consul/config \
                -advertise=$ip -retry-interval=2s -retry-join=consul-server:8301
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          readinessProbe:
            exec:
              # /v1/status/leader returns the leader's address in quotes, or empty quotes.
              command: [sh, -c, 'case $(busybox wget -qO- http://127.0.0.1:8500/v1/status/leader) in \"?*\") ;; *) exit 1 ;; esac']
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 30
          volumeMounts:
            - {name: config, mountPath: /consul/config}
            - {name: data, mountPath: /consul/data}
      volumes:
        - {name: config, configMap: {name: consul-server-config}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
