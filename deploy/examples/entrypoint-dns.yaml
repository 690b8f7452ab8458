# Three Consul servers with convene as their entrypoint. They find each other by DNS, and need no Role.
#     kubectl apply -f deploy/examples/entrypoint-dns.yaml
# Every Pod can change Consul's data at port 8500. The Helm chart adds ACLs and TLS, and addresses that outlive the Pods.
apiVersion: v1
kind: Service
metadata: {name: consul}
spec:
  clusterIP: None # The name `consul` then has the address of each server.
  publishNotReadyAddresses: true # No server is ready before it has found the others.
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports: [{name: http, port: 8500}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: consul}
spec:
  maxUnavailable: 1 # A drain waits until the last server votes again.
  selector: {matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul
  labels: &labels {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
spec:
  serviceName: consul
  replicas: 3
  podManagementPolicy: Parallel # The first server is not ready without the others.
  selector: {matchLabels: *labels}
  template:
    metadata: {labels: *labels}
    spec:
      # convene assumes the default grace period of 30 s. If you shorten it, give convene --grace-period too.
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity: # One server on each node. Remove the next line to try the example on a single node.
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *labels}}]
      initContainers:
        - name: convene
          image: convene:0.1.0
          args: [install, /shared] # Only copies convene, so that Consul's image stays as it is.
          securityContext: &restricted {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: consul
          image: hashicorp/consul:1.22.6
          command:
            - /convene/convene
            - run # Starts the agent, and stops it without costing the cluster its quorum.
            - --discover=dns:consul # The Service above.
            - --expect=3 # A new cluster needs this many servers. DNS does not say how many there are.
            - --probe-port=8510
            - --
          args: [consul, agent, -server, -data-dir=/consul/data, -client=0.0.0.0] # convene adds retry_join and bootstrap_expect.
          # Ready means that the server votes, so a rollout waits for that. An election does not make a server unready.
          readinessProbe: {httpGet: {path: /serving, port: 8510}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          securityContext: *restricted
          volumeMounts:
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
            - {name: tmp, mountPath: /tmp} # Consul writes snapshots there.
      volumes:
        - {name: convene, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data} # The server's data and its node ID.
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
