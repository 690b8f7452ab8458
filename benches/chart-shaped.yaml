# The baseline for `make bench-cluster`: plain Consul, configured like the servers of HashiCorp's
# chart. The servers advertise their Pod IPs, leave the cluster on every shutdown, and are Ready as
# soon as they report a leader. Elections use Consul's default timing.
apiVersion: v1
kind: Service
metadata:
  name: consul-server
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: &labels {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports:
    - {name: server, port: 8300}
    - {name: serf-lan, port: 8301}
    - {name: http, port: 8500}
---
# Like the chart's Service for the UI, this one selects only servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: consul
spec:
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports: [{name: http, port: 8500}]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: consul-server-config
data:
  server.hcl: |
    server             = true
    bootstrap_expect   = 3
    leave_on_terminate = true
    autopilot { min_quorum = 2 }
    client_addr          = "0.0.0.0"
    disable_update_check = true
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul-server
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
      # The chart has an init container too. It gives DNS time to publish the Pod IP, without which
      # the first join would fail.
      initContainers:
        - name: before
          image: hashicorp/consul
          command: [consul, version]
      containers:
        - name: consul
          image: hashicorp/consul
          command: [consul, agent, -data-dir=/consul/data, -config-dir=/consul/config]
          args: [-advertise=$(POD_IP), "-retry-join=consul-server.$(POD_NAMESPACE).svc:8301"]
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          readinessProbe:
            exec:
              # /v1/status/leader returns the leader's address in quotes, or empty quotes.
              command: [sh, -c, 'case $(busybox wget -qO- http://127.0.0.1:8500/v1/status/leader) in \"?*\") ;; *) exit 1 ;; esac']
            initialDelaySeconds: 5
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 2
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
