# The values of the chart: helm install consul deploy --set NAME=VALUE

# The number of servers: 1, 3 or 5.
replicaCount: 3
# Settings of Consul's servers, by their names in Consul's documentation. They are visible in the Pods, so write no secrets here.
extraConfig: {}
# More flags of `consul agent` for the servers: `[-log-json]`. Unlike `extraConfig`, they can use a variable of `extraEnvVars` as `$(NAME)`.
extraArgs: []
# ACLs, TLS and gossip encryption, with all tokens, certificates and keys. The API is then at port 8501, else at port 8500.
secure: true
ui:
  # Consul's web interface.
  enabled: true

image:
  # Consul's image, with its registry.
  repository: hashicorp/consul
  # A tag, or a digest such as `sha256:…`.
  tag: 1.22.6
  # `Always`, `IfNotPresent` or `Never`, for all images that have no `pullPolicy` of their own.
  pullPolicy: ""
conveneImage:
  # The image of convene, with its registry.
  repository: convene
  # A tag, or a digest such as `sha256:…`.
  tag: 0.1.0
# Secrets for private registries: `[{name: SECRET}]`.
imagePullSecrets: []
global:
  # Replaces the registry of all images, as in `registry.example.com/mirror`.
  imageRegistry: ""

persistence:
  # The size of each server's volume. A change takes some steps, so choose at least `10Gi` for production.
  size: 1Gi
  # The StorageClass of the servers' volumes, if not the default.
  storageClass: ""
# What each server requests. Set no CPU limit, since a throttled leader loses its leadership.
resources: {requests: {cpu: 100m, memory: 256Mi}}
# Limits for all containers that have none, if a quota or policy demands them: `{cpu: "1", memory: 1Gi}`.
limits: {}
# The least that each container requests, if a LimitRange demands it: `{cpu: 50m, memory: 32Mi}`.
requests: {}

# `soft` lets servers share a node if there are too few nodes. `hard` never does.
podAntiAffinityPreset: soft
# The servers' own affinity. It replaces that of `podAntiAffinityPreset`.
affinity: {}
# How to spread the servers. It replaces the even spread over zones. A rule without `labelSelector` counts the servers.
topologySpreadConstraints: []
# Labels of the nodes for servers and Jobs.
nodeSelector: {}
# Taints that servers and Jobs tolerate.
tolerations: []
# The servers' PriorityClass.
priorityClassName: ""
podDisruptionBudget:
  # Limits node drains to one server at a time. Not created for a single server. Disable it if you have your own, since two budgets block every drain.
  enabled: true
fastFailover:
  # If a server's node dies, the Service `consul` avoids it after seconds, instead of a minute. This gives the servers a right that the roles `admin` and `edit` cannot grant: `patch` for their own `pods/status`.
  enabled: false
# How long a server may take to stop, at least 30. It needs only seconds, unless it must wait for another server's restart.
terminationGracePeriodSeconds: 120

# Labels of all objects and Pods.
commonLabels: {}
# Annotations of all objects, but not of Pods.
commonAnnotations: {}
# Labels of all Pods.
podLabels: {}
# Annotations of all Pods.
podAnnotations: {}
# Fields of all Pods' `securityContext`. They replace single fields of the chart, and `null` removes one.
podSecurityContext: {}
# The same for all containers.
containerSecurityContext: {}
serviceAccount:
  # Annotations of the servers' ServiceAccount, and of that for backups.
  annotations: {}

# Environment variables of the servers: `[{name: NAME, value: VALUE}]`.
extraEnvVars: []
# Volumes of the servers' Pods, as in Kubernetes.
extraVolumes: []
# Where Consul sees these volumes.
extraVolumeMounts: []
# Containers beside Consul in the servers' Pods.
sidecars: []
# Containers that end before Consul starts.
initContainers: []
# Other Kubernetes objects of this release. They can contain templates, such as `{{ .Release.Namespace }}`.
extraDeploy: []

service:
  # The type of the Service `consul`, for the API and the UI: `ClusterIP`, `NodePort` or `LoadBalancer`.
  type: ClusterIP
  # Annotations of this Service.
  annotations: {}
  # Which load balancer to use, if there are several.
  loadBalancerClass: ""
  # The networks that may use the load balancer: `[10.0.0.0/8]`.
  loadBalancerSourceRanges: []
ingress:
  # The API and the UI behind an Ingress.
  enabled: false
  # The IngressClass, if not the default.
  className: ""
  # The host name of the UI. Without it, the Ingress answers for all names.
  hostname: ""
  # `true` uses the certificate in the Secret `HOSTNAME-tls`. A list such as `[{hosts: [HOSTNAME], secretName: SECRET}]` names others.
  tls: false
  # Annotations of the Ingress, for example for cert-manager.
  annotations: {}
external:
  # A load balancer for each server, so that machines, other Kubernetes clusters and other datacenters can join.
  enabled: false
  # Annotations of these load balancers, for example for an internal address.
  annotations: {}
  # Which load balancer to use. On GKE it must accept TCP and UDP together.
  loadBalancerClass: ""
networkPolicy:
  # Only servers and clients of this release reach ports 8300 and 8301, but with `external` or `node-address`, everybody does. The API, DNS and metrics stay open.
  enabled: false
  # More rules, for example for clients in other namespaces: `[{from: [{namespaceSelector: {}}]}]`.
  extraIngress: []

backup:
  # Saves Consul regularly. A test restores each backup. The first starts at once: with Flux, consider `disableWaitForJobs`.
  enabled: false
  # When to back up, as in cron.
  schedule: "0 * * * *"
  # How many backups are kept.
  keep: 30
  # The Secret with `rclone.conf`, for a bucket. Without it, backups are on the volume `consul-backup`.
  secret: ""
  # The size of the volume `consul-backup`.
  size: 5Gi
  # The StorageClass of the volume `consul-backup`. Choose one whose volumes survive the loss of the Kubernetes cluster.
  storageClass: ""
  # The image of rclone, with its registry.
  image: {repository: rclone/rclone, tag: 1.75.2}
  # Environment variables for rclone: `[{name: HTTPS_PROXY, value: ADDRESS}]`.
  extraEnvVars: []
  # Annotations of the ServiceAccount for backups, such as the role that may use the bucket.
  serviceAccount: {annotations: {}}

monitoring:
  # Alerts and metrics for the Prometheus Operator.
  enabled: false
  # Labels of the PodMonitor and the PrometheusRule. kube-prometheus-stack sees them only with `{release: ITS-RELEASE}`.
  labels: {}
client:
  # A Consul client on each node. The namespace needs the Pod Security level `privileged`.
  enabled: false
sync:
  # Registers Pods with convene's annotations in Consul. Needs `client.enabled`.
  enabled: false
# More directories of `deploy/components`: `acls`, `external`, `gossip-encryption`, `locks`, `no-kubernetes-api`, `node-address`, `openshift`, `pod-ip`, `secure/step-1`, `secure/step-2` or `tls`. Each one's `kustomization.yaml` says what it does.
components: []
