# The chart's default values. To override one: helm install consul deploy --set NAME=VALUE

# The number of servers: 1, 3 or 5.
replicaCount: 3
# Consul server configuration, using the keys from Consul's documentation. It is visible in the Pod spec, so do not put secrets here.
extraConfig: {}
# Extra `consul agent` flags for the servers: `[-log-json]`. Unlike `extraConfig`, they can reference an environment variable from `extraEnvVars` as `$(NAME)`.
extraArgs: []
# Enables ACLs, TLS and gossip encryption, and generates all tokens, certificates and keys. The API then listens on port 8501 instead of 8500.
secure: true
ui:
  # Enables the Consul web UI.
  enabled: true

image:
  # The Consul image, including its registry.
  repository: docker.io/hashicorp/consul
  # A tag, or a digest such as `sha256:…`.
  tag: 1.22.6
  # `Always`, `IfNotPresent` or `Never`. Applies to every image without its own `pullPolicy`.
  pullPolicy: ""
conveneImage:
  # The convene image, including its registry.
  repository: convene
  # A tag, or a digest such as `sha256:…`.
  tag: 0.1.0
# Secrets for private registries: `[{name: SECRET}]`.
imagePullSecrets: []
global:
  # Replaces the registry of all images, as in `registry.example.com/mirror`.
  imageRegistry: ""

persistence:
  # The size of each server's volume. Resizing takes manual steps, so choose at least `10Gi` for production.
  size: 1Gi
  # The StorageClass of the servers' volumes, if not the default.
  storageClass: ""
# The resources of each server. Avoid a CPU limit, because a throttled leader loses leadership.
resources: {requests: {cpu: 100m, memory: 256Mi}}
# Default limits for containers that have none, if a quota or policy requires them: `{cpu: "1", memory: 1Gi}`.
limits: {}
# Minimum requests for every container, if a LimitRange requires them: `{cpu: 50m, memory: 32Mi}`.
requests: {}

# `soft` lets servers share a node if there are too few nodes. `hard` requires a separate node for each server.
podAntiAffinityPreset: soft
# The servers' affinity. Only its key `podAntiAffinity` replaces `podAntiAffinityPreset`, and `{podAntiAffinity: {}}` turns the preset off.
affinity: {}
# Replaces the default spread of servers across zones. A constraint without `labelSelector` selects the servers.
topologySpreadConstraints: []
# The node selector for servers and Jobs.
nodeSelector: {}
# Tolerations for servers and Jobs.
tolerations: []
# The servers' PriorityClass.
priorityClassName: ""
podDisruptionBudget:
  # Limits node drains to one server at a time. Not created for a single server. Disable it if you have your own PodDisruptionBudget, because a Pod that matches two budgets cannot be evicted.
  enabled: true
autoRepair:
  # Lets convene kill or restart an unhealthy agent, transfer its leadership, and mark an unreachable server as not ready. With `false`, convene only logs what it would do. Changing this value restarts the Pods. To avoid a restart, use the Pod annotation `convene.dev/auto-repair`.
  enabled: true
fastFailover:
  # Removes a server from the Service `consul` within seconds if its node dies, instead of after about a minute. This requires `patch` on the servers' `pods/status`, a permission that the `admin` and `edit` roles cannot grant.
  enabled: false
# The servers' grace period in seconds, at least 30. A shutdown takes only seconds, unless it has to wait for another server's restart.
terminationGracePeriodSeconds: 120
livenessProbe:
  # Lets Kubernetes restart a server whose agent does not respond. A missing leader never fails this probe.
  enabled: true
  # The delay before the first probe, in seconds.
  initialDelaySeconds: 0
  # The interval between probes, in seconds.
  periodSeconds: 10
  # The timeout of each probe, in seconds.
  timeoutSeconds: 5
  # The number of consecutive failures before a restart. Raise it if the nodes can be starved of CPU, because Kubernetes may then restart all servers at once.
  failureThreshold: 6

# Labels of all objects and Pods.
commonLabels: {}
# Annotations of all objects, but not of Pods.
commonAnnotations: {}
# Labels of all Pods.
podLabels: {}
# Annotations of all Pods.
podAnnotations: {}
# Overrides individual fields of every Pod's `securityContext`. `null` removes a field. For a subchart, pass the `null` in a file with `-f`, because Helm 4.2 ignores it in the parent chart's `values.yaml`.
podSecurityContext: {}
# Overrides individual fields of every container's `securityContext`. `null` removes a field, as for `podSecurityContext`.
containerSecurityContext: {}
serviceAccount:
  # Annotations of the server and backup ServiceAccounts.
  annotations: {}

# Environment variables of the servers: `[{name: NAME, value: VALUE}]`.
extraEnvVars: []
# Extra volumes for the server Pods.
extraVolumes: []
# Extra volume mounts for the Consul container.
extraVolumeMounts: []
# Sidecar containers for the server Pods. Each must exit on SIGTERM, or it keeps every stopped server down for the whole grace period.
sidecars: []
# Extra init containers for the server Pods. One with `restartPolicy: Always` must exit on SIGTERM, like `sidecars`.
initContainers: []
# Extra Kubernetes objects to deploy with the release. They can contain templates, such as `{{ .Release.Namespace }}`.
extraDeploy: []

service:
  # The type of the Service `consul`, for the API and the UI: `ClusterIP`, `NodePort` or `LoadBalancer`.
  type: ClusterIP
  # Annotations of the Service `consul`.
  annotations: {}
  # The load balancer class, if the cluster has several.
  loadBalancerClass: ""
  # The CIDR ranges that may access the load balancer: `[10.0.0.0/8]`.
  loadBalancerSourceRanges: []
ingress:
  # Exposes the API and the UI through an Ingress.
  enabled: false
  # The IngressClass, if not the default.
  className: ""
  # The hostname of the UI. If empty, the Ingress matches all hosts.
  hostname: ""
  # Required with `ingress.enabled`. `true` uses the certificate in the Secret `HOSTNAME-tls`. To use other Secrets, pass a list: `[{hosts: [HOSTNAME], secretName: SECRET}]`. With `false`, tokens travel unencrypted, unless the controller or a load balancer has its own certificate.
  tls: null
  # Annotations of the Ingress, for example for cert-manager.
  annotations: {}
external:
  # Creates a load balancer for each server, so that VMs, other Kubernetes clusters and other datacenters can join.
  enabled: false
  # Annotations of the servers' load balancers, for example for an internal address.
  annotations: {}
  # The load balancer class. On GKE, it must support mixed TCP and UDP.
  loadBalancerClass: ""
networkPolicy:
  # Restricts ports 8300 and 8301 to this release's servers and clients. The API, DNS and metrics stay open. With `external` or `node-address`, ports 8300 and 8301 stay open too.
  enabled: false
  # Extra ingress rules, for example for clients in other namespaces: `[{from: [{namespaceSelector: {}}]}]`.
  extraIngress: []

backup:
  # Takes scheduled backups, and verifies each with a test restore. The first backup starts immediately. If it fails, Flux rolls back the release, unless you set `disableWaitForJobs`.
  enabled: false
  # The backup schedule, in cron syntax.
  schedule: "0 * * * *"
  # The number of backups to keep.
  keep: 30
  # The Secret that holds `rclone.conf` for a bucket. If empty, backups are stored on the `consul-backup` volume.
  secret: ""
  # The size of the volume `consul-backup`.
  size: 5Gi
  # The StorageClass of the volume `consul-backup`. Choose one whose volumes survive the loss of the Kubernetes cluster.
  storageClass: ""
  # The rclone image, including its registry.
  image: {repository: docker.io/rclone/rclone, tag: 1.75.2}
  # Environment variables for rclone: `[{name: HTTPS_PROXY, value: ADDRESS}]`.
  extraEnvVars: []
  # Annotations of the backup ServiceAccount, such as an IAM role with access to the bucket.
  serviceAccount: {annotations: {}}

monitoring:
  # Creates a PodMonitor and alerts for the Prometheus Operator.
  enabled: false
  # Labels of the PodMonitor and the PrometheusRule. kube-prometheus-stack selects them only if they have the label `{release: NAME}`, with the name of its own Helm release.
  labels: {}
client:
  # Runs a Consul client on each node. The namespace needs the `privileged` Pod Security level.
  enabled: false
  # Consul client configuration, like `extraConfig`. It cannot contain secrets, `datacenter`, `domain`, `data_dir` or `ports`.
  extraConfig: {}
  # The resources of each client. The requests default to 50m of CPU and 64Mi of memory.
  resources: {}
  # The clients' node selector. Applications on other nodes have no client.
  nodeSelector: {}
  # The clients' tolerations.
  tolerations: [{operator: Exists}]
  # The clients' PriorityClass. Without a high priority, a client stays Pending on a full node.
  priorityClassName: ""
  # The DaemonSet's update strategy. With `{type: OnDelete}`, a client is replaced only when you delete its Pod.
  updateStrategy: {}
  # The clients' liveness probe, with the same keys and defaults as `livenessProbe`.
  livenessProbe: {}
sync:
  # Registers Pods that have convene's annotations in Consul. Requires `client.enabled` and `sync.namespaces`.
  enabled: false
  # The namespaces whose Pods are registered: `[shop, billing]`, or `"*"` for all. Pods in these namespaces can register under each other's service names.
  namespaces: []
  # The resources of `convene sync` on each node. The requests default to 20m of CPU and 48Mi of memory.
  resources: {}
# Extra components from `deploy/components`: `acls`, `external`, `gossip-encryption`, `locks`, `no-kubernetes-api`, `node-address`, `openshift`, `pod-ip`, `secure/step-1`, `secure/step-2` or `tls`. Each is described in its `kustomization.yaml`.
components: []
