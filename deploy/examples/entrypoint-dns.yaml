# Three Consul servers with convene as their entrypoint. They find each other by DNS, and need no Role.
#     kubectl apply -f deploy/examples/entrypoint-dns.yaml
# `convene inject` adds the Role and the per-Pod Services that keep three voters through a rollout.
# There are no ACLs or TLS, so any Pod can write to Consul on port 8500. The Helm chart enables both.
apiVersion: v1
kind: Service
metadata: {name: consul}
spec:
  clusterIP: None # Headless, so that `consul` resolves to every server's address.
  publishNotReadyAddresses: true # Servers must discover each other before any of them is ready.
  selector: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  ports: [{name: http, port: 8500}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: consul}
spec:
  maxUnavailable: 1 # A drain waits until the previously evicted server is a voter again.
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
  podManagementPolicy: Parallel # The first server cannot become ready until the others exist.
  selector: {matchLabels: *labels}
  template:
    metadata: {labels: *labels}
    spec:
      # convene assumes the default grace period of 30 s. If you shorten it, also pass --grace-period to convene.
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity: # One server per node. Remove the next line to try the example on a single node.
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *labels}}]
      initContainers:
        - name: convene
          image: convene:0.1.0
          args: [install, /shared] # Copies the binary, so that Consul's image needs no changes.
          securityContext: &restricted {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: consul
          image: hashicorp/consul:1.22.6
          command:
            - /convene/convene
            - run # Starts the agent, and shuts it down without losing quorum.
            - --discover=dns:consul # The Service above.
            - --expect=3 # The number of servers to bootstrap with, which DNS does not provide.
            - --probe-port=8510
            - --
          args: [consul, agent, -server, -data-dir=/consul/data, -client=0.0.0.0] # convene adds retry_join and bootstrap_expect.
          # A server is ready once it is a voter, which paces rollouts. It stays ready during an election.
          readinessProbe: {httpGet: {path: /serving, port: 8510}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          securityContext: *restricted
          volumeMounts:
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
            - {name: tmp, mountPath: /tmp} # Consul stages snapshots here.
      volumes:
        - {name: convene, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data} # Holds the Raft data and the node ID.
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
