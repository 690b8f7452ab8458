# The default values of the chart at the commit in .ci/released-commit.
replicaCount: 3
extraConfig: {}
extraArgs: []
secure: true
ui:
  enabled: true
image:
  repository: docker.io/hashicorp/consul
  tag: 1.22.6
  pullPolicy: ""
conveneImage:
  repository: convene
  tag: 0.1.0
imagePullSecrets: []
global:
  imageRegistry: ""
persistence:
  size: 1Gi
  storageClass: ""
resources: {requests: {cpu: 100m, memory: 256Mi}}
limits: {}
requests: {}
podAntiAffinityPreset: soft
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podDisruptionBudget:
  enabled: true
autoRepair:
  enabled: true
fastFailover:
  enabled: false
terminationGracePeriodSeconds: 120
livenessProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
commonLabels: {}
commonAnnotations: {}
podLabels: {}
podAnnotations: {}
podSecurityContext: {}
containerSecurityContext: {}
serviceAccount:
  annotations: {}
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []
sidecars: []
initContainers: []
extraDeploy: []
service:
  type: ClusterIP
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
ingress:
  enabled: false
  className: ""
  hostname: ""
  tls: null
  annotations: {}
external:
  enabled: false
  annotations: {}
  loadBalancerClass: ""
networkPolicy:
  enabled: false
  extraIngress: []
backup:
  enabled: false
  schedule: "0 * * * *"
  keep: 30
  secret: ""
  size: 5Gi
  storageClass: ""
  image: {repository: docker.io/rclone/rclone, tag: 1.75.2}
  extraEnvVars: []
  serviceAccount: {annotations: {}}
monitoring:
  enabled: false
  labels: {}
client:
  enabled: false
  extraConfig: {}
  resources: {}
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  priorityClassName: ""
  updateStrategy: {}
  livenessProbe: {}
sync:
  enabled: false
  namespaces: []
  resources: {}
components: []
