# Three Consul servers with convene as an init container and a preStop hook. They find each other by a label selector.
#     kubectl apply -f deploy/examples/init-container-selector.yaml
# `convene inject` adds the Role. With an init container, it adds per-Pod Services only on request.
# There are no ACLs or TLS, so any Pod can write to Consul on port 8500. The Helm chart enables both.
apiVersion: v1
kind: ServiceAccount
metadata: {name: consul}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: consul}
rules:
  # To discover the servers by label selector. RBAC cannot restrict `list` to some Pods.
  # Without it: the selector finds no servers, and convene logs this rule with the reason
  # DiscoveryFailed.
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  # To determine why this server is stopping.
  # Without it: a server leaves the cluster even if only its container restarts.
  - {apiGroups: [""], resources: [pods], verbs: [get]}
  # To create Events.
  # Without it: the preStop hook's actions are not recorded anywhere.
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: consul}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: consul}
subjects: [{kind: ServiceAccount, name: consul}]
---
apiVersion: v1
kind: Service # For applications. Discovery does not use it.
metadata: {name: consul}
spec:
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
      # convene reads the grace period from its Pod. Without that permission, pass --grace-period to `leave` if it is below 30 s.
      serviceAccountName: consul
      securityContext: {runAsNonRoot: true, runAsUser: 100, runAsGroup: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity: # One server per node. Remove the next line to try the example on a single node.
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: *labels}}]
      initContainers:
        - name: convene
          image: convene:0.1.0
          args: [
            init, # Exits as soon as the agent can start safely.
            --install=/shared, # Copies the binary for the probe and the preStop hook.
            "--discover=k8s:app.kubernetes.io/name=consul,app.kubernetes.io/component=server",
            --expect=3, # The number of servers to bootstrap with.
            --, consul, agent, -server, -data-dir=/consul/data, -client=0.0.0.0] # The command below, without its last flag.
          securityContext: &restricted {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: convene, mountPath: /shared}, {name: data, mountPath: /consul/data}]
      containers:
        - name: consul
          image: hashicorp/consul:1.22.6
          # The last flag loads the config that `convene init` writes, with retry_join and bootstrap_expect.
          command: [consul, agent, -server, -data-dir=/consul/data, -client=0.0.0.0, -config-file=/consul/data/convene/agent.json]
          # A server is ready once it is a voter, which paces rollouts. While there is no leader, the probe also rejoins the peers.
          readinessProbe: {exec: {command: [/convene/convene, check, ready]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 15}
          # The replacement Pod gets a new IP, so every server but the first leaves the cluster, unless all of them are stopping.
          lifecycle: {preStop: {exec: {command: [/convene/convene, leave]}}}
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
