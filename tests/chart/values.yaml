# For each chart value, the object and field that it must set.
cases:
  - values: {client: {enabled: true}, sync: {enabled: true, namespaces: "*"}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/1/env/1/value
    expected: "*"
  - values: {monitoring: {enabled: true}}
    object: PodMonitor consul-server
    field: /spec/podMetricsEndpoints/1/tlsConfig
    expected: {serverName: localhost, ca: {configMap: {name: consul-ca, key: ca.pem}}}
  - values: {replicaCount: 5}
    object: StatefulSet consul-server
    field: /spec/replicas
    expected: 5
  - values: {replicaCount: 5, components: [no-kubernetes-api]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env/0
    expected: {name: CONVENE_EXPECT, value: "5"}
  - values: {extraConfig: {ports: {http: 8500}}}
    object: Service consul
    field: /spec/ports/3
    expected: {name: http, port: 8500}
  - values: {extraArgs: [-http-port=9500]}
    object: Service consul
    field: /spec/ports/3
    expected: {name: http, port: 8500, targetPort: 9500}
  - values: {extraArgs: [-http-port=9500], extraConfig: {ports: {http: -1}}}
    object: Service consul
    field: /spec/ports/3
    expected: null
  - values: {extraConfig: {ports: {http: 8500}}, service: {type: NodePort}}
    object: Service consul
    field: /spec/ports/3
    expected: null
  - values: {extraConfig: {ports: {http: 8500}}, secure: false}
    object: Service consul
    field: /spec/ports/3
    expected: null
  - values: {extraConfig: {ports: {http: 8500}}, components: [secure/step-1]}
    object: Service consul
    field: /spec/ports/4
    expected: null
  - values: {extraArgs: ['-hcl=# datacenter = "a"']}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/args/5
    expected: '-hcl=# datacenter = "a"'
  - values: {priorityClassName: high}
    object: StatefulSet consul-server
    field: /spec/template/spec/priorityClassName
    expected: high
  - values: {persistence: {storageClass: fast}}
    object: StatefulSet consul-server
    field: /spec/volumeClaimTemplates/0/spec/storageClassName
    expected: fast
  - values: {conveneImage: {tag: "sha256:1111111111111111111111111111111111111111111111111111111111111111"}}
    object: StatefulSet consul-server
    field: /spec/template/spec/initContainers/0/image
    expected: "convene@sha256:1111111111111111111111111111111111111111111111111111111111111111"
  - values: {nodeSelector: {pool: a}}
    object: StatefulSet consul-server
    field: /spec/template/spec/nodeSelector
    expected: {kubernetes.io/os: linux, pool: a}
  - values: {tolerations: [{operator: Exists}], backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/tolerations
    expected: [{operator: Exists}]
  - values: {ui: {enabled: false}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/args/5
    expected: '-hcl={"ui_config":{"enabled":false}}'
  - values: {extraConfig: {datacenter: a, log_level: debug}, client: {enabled: true}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/args/5
    expected: '-hcl={"datacenter":"a"}'
  - values: {client: {enabled: true}, replicaCount: 3}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/args
    expected: [consul, agent, -node=$(NODE_NAME), -data-dir=/consul/data, -config-dir=/consul/config,
      "-retry-join=consul-server-0", "-retry-join=consul-server-1", "-retry-join=consul-server-2"]
  - values: {client: {enabled: true}, replicaCount: 5}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/args
    expected: [consul, agent, -node=$(NODE_NAME), -data-dir=/consul/data, -config-dir=/consul/config,
      "-retry-join=consul-server-0", "-retry-join=consul-server-1", "-retry-join=consul-server-2"]
  - values: {client: {enabled: true}, replicaCount: 1, extraConfig: {ports: {serf_lan: 9301}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/args
    expected: [consul, agent, -node=$(NODE_NAME), -data-dir=/consul/data, -config-dir=/consul/config,
      "-retry-join=consul-server-0:9301", "-retry-join=consul-server:9301"]
  - values: {client: {enabled: true}, components: [pod-ip]}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/args
    expected: [consul, agent, -node=$(NODE_NAME), -data-dir=/consul/data, -config-dir=/consul/config]
  - values: {client: {enabled: true, extraConfig: {log_level: debug, recursors: null}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/args/5
    expected: '-hcl={"log_level":"debug"}'
  - values: {client: {enabled: true, resources: {requests: {cpu: 200m}, limits: {memory: 48Mi}}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/resources
    expected: {requests: {cpu: 200m, memory: 48Mi}, limits: {memory: 48Mi}}
  - values: {client: {enabled: true}, limits: {cpu: 30m}, resources: {requests: {cpu: 30m}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/resources
    expected: {requests: {cpu: 30m, memory: 64Mi}, limits: {cpu: 30m}}
  - values: {client: {enabled: true}, sync: {enabled: true, namespaces: [a], resources: {requests: {memory: 1Gi}}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/1/resources
    expected: {requests: {cpu: 20m, memory: 1Gi}}
  - values: {client: {enabled: true, nodeSelector: {pool: a}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/nodeSelector
    expected: {kubernetes.io/os: linux, pool: a}
  - values: {client: {enabled: true, tolerations: []}}
    object: DaemonSet consul-client
    field: /spec/template/spec/tolerations
    expected: null
  - values: {client: {enabled: true, tolerations: null}}
    object: DaemonSet consul-client
    field: /spec/template/spec/tolerations
    expected: [{operator: Exists}]
  - values: {client: {enabled: true, priorityClassName: high}}
    object: DaemonSet consul-client
    field: /spec/template/spec/priorityClassName
    expected: high
  - values: {client: {enabled: true, updateStrategy: {type: OnDelete}}}
    object: DaemonSet consul-client
    field: /spec/updateStrategy
    expected: {type: OnDelete}
  - values: {client: {enabled: true, updateStrategy: {rollingUpdate: {maxUnavailable: 10%, maxSurge: 0}}}}
    object: DaemonSet consul-client
    field: /spec/updateStrategy/rollingUpdate
    expected: {maxUnavailable: 10%, maxSurge: 0}
  - values: {extraConfig: {domain: a}}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/env/3
    expected: {name: EXTRA_CONFIG, value: '{"domain":"a"}'}
  - values: {monitoring: {enabled: true}}
    object: PodMonitor consul-server
    field: /spec/podMetricsEndpoints/1/authorization/credentials/name
    expected: consul-probe-acl
  - values: {extraConfig: {log_json: true}}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/env/3
    expected: {name: CONVENE_LOG_FORMAT, value: json}
  - values: {extraArgs: [-log-json]}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/env/3
    expected: {name: CONVENE_LOG_FORMAT, value: json}
  - values: {extraConfig: {log_json: false}}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/env/3
    expected: null
  - values: {client: {enabled: true, extraConfig: {log_json: true}}, sync: {enabled: true, namespaces: [a]}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/1/env/1
    expected: {name: CONVENE_LOG_FORMAT, value: json}
  - values: {backup: {enabled: true, schedule: "5 4 * * *"}}
    object: CronJob consul-backup
    field: /spec/schedule
    expected: "5 4 * * *"
  - values: {backup: {enabled: true, keep: 1000000}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/containers/0/env/0
    expected: {name: KEEP, value: "1000000"}
  - values: {backup: {enabled: true, secret: a}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/volumes/0/secret/secretName
    expected: a
  - values: {backup: {enabled: true, size: "6Gi", storageClass: nfs}}
    object: PersistentVolumeClaim consul-backup
    field: /spec
    expected: {accessModes: [ReadWriteOnce], storageClassName: nfs, resources: {requests: {storage: "6Gi"}}}
  - values: {podAnnotations: {scrape: true}}
    object: StatefulSet consul-server
    field: /spec/template/metadata/annotations/scrape
    expected: "true"
  - values: {client: {enabled: true}}
    object: DaemonSet consul-client
    field: /spec/template/metadata/annotations/cluster-autoscaler.kubernetes.io~1enable-ds-eviction
    expected: "false"
  - values: {client: {enabled: true}, podAnnotations: {cluster-autoscaler.kubernetes.io/enable-ds-eviction: true}}
    object: DaemonSet consul-client
    field: /spec/template/metadata/annotations/cluster-autoscaler.kubernetes.io~1enable-ds-eviction
    expected: "true"
  - values: {secure: true}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/readinessProbe/exec/command
    expected: [cat, /tmp/complete]
  - values: {secure: true}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/livenessProbe/exec/command
    expected: [cat, /tmp/complete]
  - values: {podLabels: {team: 12345678}}
    object: StatefulSet consul-server
    field: /spec/template/metadata/labels/team
    expected: "12345678"
  - values: {podLabels: {team: a}, backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/metadata/labels/team
    expected: a
  - values: {commonLabels: {team: a}}
    object: Service consul
    field: /metadata/labels/team
    expected: a
  - values: {commonLabels: {team: a}}
    object: StatefulSet consul-server
    field: /spec/template/metadata/labels/team
    expected: a
  - values: {commonLabels: {team: a}, backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/metadata/labels/team
    expected: a
  - values: {commonAnnotations: {team: a}}
    object: Service consul
    field: /metadata/annotations/team
    expected: a
  - values: {affinity: {nodeAffinity: {a: b}}}
    object: StatefulSet consul-server
    field: /spec/template/spec/affinity/nodeAffinity
    expected: {a: b}
  - values: {affinity: {nodeAffinity: {a: b}}, podAntiAffinityPreset: hard}
    object: StatefulSet consul-server
    field: /spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/topologyKey
    expected: kubernetes.io/hostname
  - values: {affinity: {podAffinity: {a: b}}}
    object: StatefulSet consul-server
    field: /spec/template/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/weight
    expected: 100
  - values: {affinity: {podAntiAffinity: {a: b}}, podAntiAffinityPreset: hard}
    object: StatefulSet consul-server
    field: /spec/template/spec/affinity
    expected: {podAntiAffinity: {a: b}}
  - values: {affinity: {podAntiAffinity: {}}}
    object: StatefulSet consul-server
    field: /spec/template/spec/affinity
    expected: {podAntiAffinity: {}}
  - values: {topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, labelSelector: {a: b}}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/topologySpreadConstraints
    expected: [{maxSkew: 1, topologyKey: zone, labelSelector: {a: b}}]
  - values: {topologySpreadConstraints: [{topologyKey: zone}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/topologySpreadConstraints/0/labelSelector/matchLabels/app.kubernetes.io~1component
    expected: server
  - values: {extraEnvVars: [{name: A, value: b}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env/6
    expected: {name: A, value: b}
  - values: {extraEnvVars: [{name: A, value: CONVENE_WITHDRAW}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env/3
    expected: {name: CONVENE_WITHDRAW, value: "true"}
  - values: {secure: false, extraEnvVars: [{name: CONVENE_WITHDRAW, value: "false"}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env
    expected:
      - {name: CONVENE_PROBE_PORT, value: "8510"}
      - {name: CONVENE_GRACE_PERIOD, value: 120s}
      - {name: CONVENE_WITHDRAW, value: "false"}
  - values: {extraVolumes: [{name: certificates, secret: {secretName: a}}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/volumes/3
    expected: {name: certificates, secret: {secretName: a}}
  - values: {extraVolumes: [{name: certificates, emptyDir: {}}], extraVolumeMounts: [{name: certificates, mountPath: /certificates}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/volumeMounts/4
    expected: {name: certificates, mountPath: /certificates}
  - values: {sidecars: [{name: proxy, image: proxy:1, ports: [{containerPort: 9000}]}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/1
    expected: {name: proxy, image: proxy:1, ports: [{containerPort: 9000}]}
  - values: {initContainers: [{name: proxy, image: proxy:1, ports: [{containerPort: 9000}]}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/initContainers/1
    expected: {name: proxy, image: proxy:1, ports: [{containerPort: 9000}]}
  - values: {extraDeploy: [{kind: A, metadata: {name: "{{ .Release.Name }}-a"}, b: 1}]}
    object: A consul-a
    field: /b
    expected: 1
  - values: {extraDeploy: ["kind: A\nmetadata: {name: '{{ .Release.Name }}-a'}\nb: 1"]}
    object: A consul-a
    field: /b
    expected: 1
  - values: {service: {type: LoadBalancer}}
    object: Service consul
    field: /spec/type
    expected: LoadBalancer
  - values: {service: {type: LoadBalancer}}
    object: Service consul
    field: /spec/ports
    expected: [{name: https, port: 8501}]
  - values: {service: {type: LoadBalancer}}
    object: Service consul-dns
    field: /spec/ports/1/protocol
    expected: UDP
  - values: {service: {type: NodePort}, secure: false}
    object: Service consul
    field: /spec/type
    expected: NodePort
  - values: {service: {annotations: {a: b}}}
    object: Service consul
    field: /metadata/annotations/a
    expected: b
  - values: {service: {type: LoadBalancer, loadBalancerClass: a}}
    object: Service consul
    field: /spec/loadBalancerClass
    expected: a
  - values: {service: {type: LoadBalancer, loadBalancerSourceRanges: ["10.0.0.0/8"]}, secure: false}
    object: Service consul
    field: /spec/loadBalancerSourceRanges/0
    expected: "10.0.0.0/8"
  - values: {external: {enabled: true}}
    object: Service consul-server-0
    field: /spec/type
    expected: LoadBalancer
  - values: {external: {annotations: {a: b}}, components: [external]}
    object: Service consul-server-0
    field: /metadata/annotations/a
    expected: b
  - values: {external: {enabled: true, loadBalancerClass: a}}
    object: Service consul-server-0
    field: /spec/loadBalancerClass
    expected: a
  - values: {ingress: {enabled: true, tls: false}}
    object: Ingress consul
    field: /spec/rules/0/http/paths/0/backend/service/port/name
    expected: https
  - values: {ingress: {enabled: true, tls: false}, secure: false}
    object: Ingress consul
    field: /spec/rules/0/http/paths/0/backend/service/port/name
    expected: http
  - values: {ingress: {enabled: true, tls: false, className: a}}
    object: Ingress consul
    field: /spec/ingressClassName
    expected: a
  - values: {ingress: {enabled: true, tls: false, hostname: a.example}}
    object: Ingress consul
    field: /spec/rules/0/host
    expected: a.example
  - values: {ingress: {enabled: true, hostname: a.example, tls: true}}
    object: Ingress consul
    field: /spec/tls/0/secretName
    expected: a.example-tls
  - values: {ingress: {enabled: true, hostname: "*.a.example", tls: true}}
    object: Ingress consul
    field: /spec/tls/0/secretName
    expected: a.example-tls
  - values: {ingress: {enabled: true, tls: [{hosts: [a.example], secretName: a}]}}
    object: Ingress consul
    field: /spec/tls
    expected: [{hosts: [a.example], secretName: a}]
  - values: {ingress: {enabled: true, tls: false, annotations: {a: b}}}
    object: Ingress consul
    field: /metadata/annotations/a
    expected: b
  - values: {networkPolicy: {enabled: true}}
    object: NetworkPolicy consul
    field: /spec/ingress/0/from/0/podSelector/matchLabels/app.kubernetes.io~1name
    expected: consul
  - values: {networkPolicy: {enabled: true}, initContainers: [{name: proxy, image: proxy:1, ports: [{containerPort: 9000}]}]}
    object: NetworkPolicy consul
    field: /spec/ingress/1/ports/7
    expected: {port: 9000, protocol: TCP}
  - values: {networkPolicy: {enabled: true, extraIngress: [{from: [{namespaceSelector: {}}]}]}}
    object: NetworkPolicy consul
    field: /spec/ingress/2
    expected: {from: [{namespaceSelector: {}}]}
  - values: {serviceAccount: {annotations: {role: a}}}
    object: ServiceAccount consul-server
    field: /metadata/annotations/role
    expected: a
  - values: {serviceAccount: {annotations: {role: a}}, backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/serviceAccountName
    expected: consul-backup
  - values: {backup: {enabled: true, serviceAccount: {annotations: {role: a}}}}
    object: ServiceAccount consul-backup
    field: /metadata/annotations/role
    expected: a
  - values: {backup: {enabled: true, secret: a, extraEnvVars: [{name: A, value: b}]}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/containers/0/env/2/name
    expected: A
  - values: {image: {pullPolicy: Always}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/imagePullPolicy
    expected: Always
  - values: {image: {pullPolicy: Always}}
    object: StatefulSet consul-server
    field: /spec/template/spec/initContainers/0/imagePullPolicy
    expected: Always
  # CRI-O can reject an image name without a registry.
  - values: {}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/image
    expected: "docker.io/hashicorp/consul:1.22.6"
  - values: {backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/containers/0/image
    expected: "docker.io/rclone/rclone:1.75.2"
  - values: {image: {repository: hashicorp/consul}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/image
    expected: "hashicorp/consul:1.22.6"
  - values: {global: {imageRegistry: a:5000/b}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/image
    expected: "a:5000/b/hashicorp/consul:1.22.6"
  - values: {global: {imageRegistry: a}, conveneImage: {repository: ghcr.io/b/convene, tag: "1"}}
    object: StatefulSet consul-server
    field: /spec/template/spec/initContainers/0/image
    expected: a/b/convene:1
  - values: {global: {imagePullSecrets: [a]}}
    object: StatefulSet consul-server
    field: /spec/template/spec/imagePullSecrets/0/name
    expected: a
  - values: {global: {imageRegistry: a/}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/image
    expected: "a/hashicorp/consul:1.22.6"
  - values: {global: {imagePullSecrets: [{name: a}, b]}, imagePullSecrets: [a]}
    object: StatefulSet consul-server
    field: /spec/template/spec/imagePullSecrets
    expected: [{name: a}, {name: b}]
  - values: {podSecurityContext: {runAsUser: 5}}
    object: StatefulSet consul-server
    field: /spec/template/spec/securityContext/runAsUser
    expected: 5
  - values: {podSecurityContext: {runAsUser: null}}
    object: StatefulSet consul-server
    field: /spec/template/spec/securityContext/runAsUser
    expected: null
  - values: {containerSecurityContext: {runAsGroup: 5}, client: {enabled: true}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/securityContext
    expected: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, runAsGroup: 5}
  - values: {limits: {memory: "1Gi"}}
    object: Deployment consul-secure
    field: /spec/template/spec/containers/0/resources/limits/memory
    expected: "1Gi"
  - values: {limits: {cpu: 1}, resources: {limits: {cpu: 2}}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/resources/limits/cpu
    expected: 2
  - values: {limits: {memory: 1073741824}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/resources/limits/memory
    expected: 1073741824
  - values: {limits: {cpu: 1}, sidecars: [{name: proxy, image: proxy:1, resources: {requests: {cpu: 100m}}}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/1/resources
    expected: {limits: {cpu: 1}, requests: {cpu: 100m}}
  - values: {requests: {cpu: 50m, memory: "32Mi"}}
    object: StatefulSet consul-server
    field: /spec/template/spec/initContainers/0/resources/requests
    expected: {cpu: 50m, memory: "32Mi"}
  - values: {requests: {cpu: 200m, memory: "32Mi"}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/resources/requests
    expected: {cpu: 200m, memory: "256Mi"}
  - values: {limits: {memory: "128Mi"}, resources: {requests: {memory: "128Mi"}}, backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/initContainers/1/resources/requests/memory
    expected: "128Mi"
  - values: {extraConfig: {ports: {dns: 8653}}}
    object: Service consul
    field: /spec/ports/2
    expected: {name: dns-udp, port: 8600, targetPort: 8653, protocol: UDP}
  - values: {extraArgs: ["-hcl=# ports { https = 1 }\n// -https-port=2\n/* a\nports { https = 3 } */"]}
    object: Service consul
    field: /spec/ports/0
    expected: {name: https, port: 8501}
  - values: {extraArgs: [-hcl, 'node_meta { a = "\" # // /*" } ports { /* } */ https = 9501 } # "']}
    object: Service consul
    field: /spec/ports/0
    expected: {name: https, port: 8501, targetPort: 9501}
  - values: {extraArgs: ["-hcl=alt_domain = <<END\n/* a\nEND\nports { https = 9501 } /* b */"]}
    object: Service consul
    field: /spec/ports/0
    expected: {name: https, port: 8501, targetPort: 9501}
  - values: {extraArgs: [-https-port, "1", -https-port=9501, -dns-port=-1]}
    object: Service consul
    field: /spec/ports/0
    expected: {name: https, port: 8501, targetPort: 9501}
  - values: {extraArgs: ["-hcl=ports { serf_lan = 9301 }", -serf-lan-port=1]}
    object: Service consul-server-0
    field: /spec/ports/1
    expected: {name: serf-lan, port: 9301}
  - values: {extraConfig: {ports: {server: 9300}}, networkPolicy: {enabled: true}}
    object: NetworkPolicy consul
    field: /spec/ingress/0/ports/5
    expected: {port: 9300}
  - values: {extraConfig: {tls: {https: {verify_incoming: true}}}, backup: {enabled: true}}
    object: CronJob consul-backup
    field: /spec/jobTemplate/spec/template/spec/initContainers/0/env/3/name
    expected: CONSUL_CLIENT_CERT
  - values: {external: {enabled: true}}
    object: Service consul-server-0
    field: /spec/ipFamilyPolicy
    expected: SingleStack
  - values: {persistence: {size: "1.1Gi"}}
    object: StatefulSet consul-server
    field: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
    expected: "1.1Gi"
  - values: {monitoring: {enabled: true, labels: {release: a}}}
    object: PodMonitor consul-server
    field: /metadata/labels/release
    expected: a
  - values: {monitoring: {enabled: true, labels: {release: a}}, commonLabels: {release: b}}
    object: PrometheusRule consul-server
    field: /metadata/labels/release
    expected: a
  - values: {extraArgs: ['-hcl=telemetry { dogstatsd_addr = "$(HOST_IP):8125" }', -alt-domain=a]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/args/5
    expected: '-hcl=telemetry { dogstatsd_addr = "$(HOST_IP):8125" }'
  - values: {autoRepair: {enabled: false}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env/4
    expected: {name: CONVENE_AUTO_REPAIR, value: "false"}
  - values: {autoRepair: {enabled: false}, client: {enabled: true}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/env/4
    expected: {name: CONVENE_AUTO_REPAIR, value: "false"}
  - values: {client: {enabled: true}, extraEnvVars: [{name: CONVENE_REFUSE_READS_UNTIL_READY, value: "false"}]}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env/6
    expected: {name: CONVENE_REFUSE_READS_UNTIL_READY, value: "false"}
  - values: {fastFailover: {enabled: true}}
    object: Role consul-server-failover
    field: /rules/0/resources
    expected: [pods/status]
  - values: {terminationGracePeriodSeconds: 1000000}
    object: StatefulSet consul-server
    field: /spec/template/spec/terminationGracePeriodSeconds
    expected: 1000000
  - values: {terminationGracePeriodSeconds: 45}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/env/2
    expected: {name: CONVENE_GRACE_PERIOD, value: 45s}
  - values: {livenessProbe: {initialDelaySeconds: 30, failureThreshold: 1000000, successThreshold: 1}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/livenessProbe
    expected: {httpGet: {path: /live, port: 8510}, initialDelaySeconds: 30, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 1000000}
  - values: {livenessProbe: {enabled: false}}
    object: StatefulSet consul-server
    field: /spec/template/spec/containers/0/livenessProbe
    expected: null
  - values: {livenessProbe: {enabled: false}, client: {enabled: true, livenessProbe: {periodSeconds: 20, timeoutSeconds: 15}}}
    object: DaemonSet consul-client
    field: /spec/template/spec/containers/0/livenessProbe
    expected: {httpGet: {path: /live, port: 8510}, periodSeconds: 20, timeoutSeconds: 15, failureThreshold: 6}
  - values: {client: {enabled: true}, sync: {enabled: true, namespaces: "*"}}
    object: DaemonSet consul-client
    field: /spec/template/spec/volumes/4/projected/sources/0/serviceAccountToken/expirationSeconds
    expected: 3607

# Mutually exclusive values, such as the security modes.
bases:
  - {}
  - {secure: false, service: {type: NodePort}, fastFailover: {enabled: true}}
  - {secure: false, components: [acls, tls, gossip-encryption, openshift], external: {enabled: true}}
  - {components: [secure/step-1, node-address, locks], client: {enabled: true}}
  - {components: [no-kubernetes-api, pod-ip], podAntiAffinityPreset: hard, replicaCount: 5}

# Values that users combine. Every pair of them is tested with each base.
combined:
  - {commonLabels: {a: b}, commonAnnotations: {a: b}}
  - {podLabels: {a: c}, podAnnotations: {a: b}}
  - {affinity: {nodeAffinity: {}}}
  - {topologySpreadConstraints: [{topologyKey: zone}]}
  - {extraEnvVars: [{name: A, value: b}]}
  - {extraVolumes: [{name: a, emptyDir: {}}], extraVolumeMounts: [{name: a, mountPath: /a}]}
  - {sidecars: [{name: a, image: a, ports: [{name: a, containerPort: 9000}]}]}
  - {initContainers: [{name: b, image: a}]}
  - {extraDeploy: [{kind: A, metadata: {name: a}}]}
  - {service: {annotations: {a: b}}}
  - {ingress: {enabled: true, hostname: a.example, tls: true}}
  - {networkPolicy: {enabled: true}}
  - {serviceAccount: {annotations: {a: b}}}
  - {global: {imageRegistry: a}, image: {pullPolicy: Always}}
  - {podSecurityContext: {fsGroup: 5}, containerSecurityContext: {runAsUser: 5}}
  - {limits: {cpu: 1, memory: "1Gi"}, requests: {cpu: 50m}}
  - {backup: {enabled: true}}
  - {monitoring: {enabled: true, labels: {a: d}}}
  - {extraArgs: [-log-json], terminationGracePeriodSeconds: 60, podDisruptionBudget: {enabled: false}}
  - {client: {enabled: true}, sync: {enabled: true, namespaces: [a]}}
  - {ui: {enabled: false}, extraConfig: {datacenter: a, ports: {dns: 8653}, tls: {https: {verify_incoming: true}}}}
  - {nodeSelector: {a: b}, tolerations: [{operator: Exists}]}
