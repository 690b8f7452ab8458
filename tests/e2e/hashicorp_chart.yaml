# Test servers with the same names, labels, ports, probe, limits and command as those of HashiCorp's
# Helm chart 2.1.1. The Secrets and the ConfigMap for gossip encryption, TLS and ACLs are optional,
# so this manifest works with or without them. It lacks the chart's Jobs and controllers, and the
# setting feature_gates, which only Consul 2 accepts.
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
    - {name: server, port: 8300}
    - {name: serflan-tcp, port: 8301}
    - {name: serflan-udp, port: 8301, protocol: UDP}
    - {name: serfwan-tcp, port: 8302}
    - {name: serfwan-udp, port: 8302, protocol: UDP}
    - {name: http, port: 8500}
    - {name: https, port: 8501}
    - {name: grpc, port: 8502}
    - {name: dns-tcp, port: 8600, targetPort: dns-tcp}
    - {name: dns-udp, port: 8600, targetPort: dns-udp, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: consul-ui}
spec:
  selector: {app: consul, release: consul, component: server}
  ports:
    - {name: http, port: 80, targetPort: 8500}
    - {name: https, port: 443, targetPort: 8501}
---
apiVersion: v1
kind: Service
metadata: {name: consul-dns}
spec:
  selector: {app: consul, release: consul, hasDNS: "true"}
  ports:
    - {name: dns-tcp, port: 53, targetPort: dns-tcp}
    - {name: dns-udp, port: 53, targetPort: dns-udp, protocol: UDP}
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
      "leave_on_terminate": true, "autopilot": {"min_quorum": 2, "disable_upgrade_migration": true},
      "connect": {"enabled": true}, "enable_central_service_config": true, "ui_config": {"enabled": true},
      "limits": {"request_limits": {"mode": "disabled", "read_rate": -1, "write_rate": -1}},
      "ports": {"grpc": 8502, "grpc_tls": -1, "serf_lan": 8301}
    }
---
# The value server.extraConfig, which the start script copies.
apiVersion: v1
kind: ConfigMap
metadata: {name: consul-server-tmp-extra-config}
data:
  extra-from-values.json: |
    {"log_level": "INFO"}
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
    metadata:
      labels: *labels
      annotations: {update: UPDATE, consul.hashicorp.com/connect-inject: "false", consul.hashicorp.com/mesh-inject: "false"}
    spec:
      serviceAccountName: consul-server
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000}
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
          securityContext: &restricted
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            runAsUser: 100
            seccompProfile: {type: RuntimeDefault}
      containers:
        - name: consul
          image: IMAGE
          command:
            - /bin/sh
            - -ec
            - |
              cp /consul/tmp/extra-config/extra-from-values.json /consul/extra-config/
              sed -i "s/HOST_IP/$HOST_IP/g; s/POD_IP/$POD_IP/g; s/HOSTNAME/$HOSTNAME/g" /consul/extra-config/extra-from-values.json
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
            - {name: serfwan-tcp, containerPort: 8302}
            - {name: serfwan-udp, containerPort: 8302, protocol: UDP}
            - {name: http, containerPort: 8500}
            - {name: https, containerPort: 8501}
            - {name: grpc, containerPort: 8502}
            - {name: dns-tcp, containerPort: 8600}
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
            - {name: tmp-extra-config, mountPath: /consul/tmp/extra-config}
            - {name: consul-ca-cert, mountPath: /consul/tls/ca/, readOnly: true}
            - {name: consul-server-cert, mountPath: /consul/tls/server, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          projected: {sources: [{configMap: {name: consul-server-config}}, {configMap: {name: consul-secure, optional: true}}]}
        - {name: tmp-extra-config, configMap: {name: consul-server-tmp-extra-config}}
        - {name: consul-ca-cert, secret: {secretName: consul-ca-cert, optional: true}}
        - {name: consul-server-cert, secret: {secretName: consul-server-cert, optional: true}}
        - {name: extra-config, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data-NAMESPACE}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
