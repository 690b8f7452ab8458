# Test servers with the same names, labels, ports, probe, limits and command as those of HashiCorp's
# Helm chart. The Secrets and the ConfigMap for gossip encryption, TLS and ACLs are optional, so
# this manifest works with or without them.
apiVersion: v1
kind: ServiceAccount
metadata: {name: consul-server}
---
apiVersion: v1
kind: Service
metadata: {name: consul-server}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: consul, release: consul, component: server}
  ports:
    - {name: http, port: 8500}
    - {name: grpc, port: 8502}
---
apiVersion: v1
kind: Service
metadata: {name: consul-dns}
spec:
  selector: {app: consul, release: consul, hasDNS: "true"}
  ports: [{name: dns, port: 53, targetPort: 8600, protocol: UDP}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: consul-server}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: consul, release: consul, component: server}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: consul-server-config}
data:
  server.json: |
    {
      "server": true, "bootstrap_expect": 3, "retry_join": ["consul-server.NAMESPACE.svc:8301"],
      "bind_addr": "0.0.0.0", "client_addr": "0.0.0.0", "data_dir": "/consul/data", "datacenter": "dc1",
      "leave_on_terminate": true, "autopilot": {"min_quorum": 2}, "connect": {"enabled": true},
      "limits": {"request_limits": {"mode": "disabled", "read_rate": -1, "write_rate": -1}},
      "ports": {"grpc": 8502, "grpc_tls": -1, "serf_lan": 8301}
    }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul-server
  labels: &labels {app: consul, chart: consul-helm, release: consul, component: server, hasDNS: "true", app.kubernetes.io/component: server}
spec:
  serviceName: consul-server
  podManagementPolicy: Parallel
  updateStrategy: {rollingUpdate: {partition: PARTITION}}
  replicas: 3
  selector: {matchLabels: {app: consul, chart: consul-helm, release: consul, component: server, hasDNS: "true"}}
  template:
    metadata: {labels: *labels, annotations: {update: UPDATE}}
    spec:
      serviceAccountName: consul-server
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: consul, release: consul, component: server}}
      # The chart has an init container too. It gives DNS time to publish the Pod IP, without which
      # the first join would fail.
      initContainers:
        - name: locality-init
          image: IMAGE
          command: [/usr/local/bin/docker-entrypoint.sh, version]
          # Otherwise the image's entrypoint runs su-exec, which requires root.
          env: [{name: CONSUL_DISABLE_PERM_MGMT, value: "true"}]
          securityContext: &restricted {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      containers:
        - name: consul
          image: IMAGE
          command:
            - /bin/sh
            - -ec
            - |
              echo '{"log_level": "INFO"}' >/consul/extra-config/extra.json
              exec /usr/local/bin/docker-entrypoint.sh consul agent -advertise="$ADVERTISE_IP" -config-dir=/consul/config \
                ${GOSSIP_KEY:+-encrypt="$GOSSIP_KEY"} -config-dir=/consul/extra-config
          env:
            - {name: ADVERTISE_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            - {name: CONSUL_DISABLE_PERM_MGMT, value: "true"}
            - {name: CONSUL_HTTP_ADDR, valueFrom: {configMapKeyRef: {name: consul-secure, key: address, optional: true}}}
            - {name: CONSUL_CACERT, valueFrom: {configMapKeyRef: {name: consul-secure, key: authority, optional: true}}}
            - {name: GOSSIP_KEY, valueFrom: {secretKeyRef: {name: consul-gossip-encryption-key, key: key, optional: true}}}
          ports:
            - {name: server, containerPort: 8300}
            - {name: serflan-tcp, containerPort: 8301}
            - {name: serflan-udp, containerPort: 8301, protocol: UDP}
            - {name: grpc, containerPort: 8502}
            - {name: dns-udp, containerPort: 8600, protocol: UDP}
          readinessProbe:
            exec:
              command:
                - /bin/sh
                - -ec
                - |
                  case $(curl -sk "${CONSUL_HTTP_ADDR:-http://127.0.0.1:8500}/v1/status/leader") in *:*) ;; *) exit 1 ;; esac
            failureThreshold: 2
            initialDelaySeconds: 5
            periodSeconds: 3
            timeoutSeconds: 5
          resources: {requests: {cpu: 100m, memory: 200Mi}, limits: {cpu: 100m, memory: 200Mi}}
          securityContext: *restricted
          volumeMounts:
            - {name: data-NAMESPACE, mountPath: /consul/data}
            - {name: config, mountPath: /consul/config}
            - {name: extra-config, mountPath: /consul/extra-config}
            - {name: certificates, mountPath: /consul/tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          projected: {sources: [{configMap: {name: consul-server-config}}, {configMap: {name: consul-secure, optional: true}}]}
        - {name: certificates, secret: {secretName: consul-server-cert, optional: true}}
        - {name: extra-config, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data-NAMESPACE}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
