# Printed by convene inject at commit d137ffe6. Do not regenerate it with a later version.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: consul-convene
  labels:
    convene.dev/stateful-set: consul
    app: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: consul-convene
  labels:
    convene.dev/stateful-set: consul
    app: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
rules:
- apiGroups:
  - ""
  resources:
  - pods
  resourceNames:
  - consul-0
  - consul-1
  - consul-2
  - consul-3
  - consul-4
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - pods
  resourceNames:
  - consul-0
  - consul-1
  - consul-2
  - consul-3
  - consul-4
  verbs:
  - patch
- apiGroups:
  - ""
  resources:
  - services
  resourceNames:
  - consul-0
  - consul-1
  - consul-2
  - consul-3
  - consul-4
  verbs:
  - get
- apiGroups:
  - apps
  resources:
  - statefulsets
  resourceNames:
  - consul
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - persistentvolumeclaims
  resourceNames:
  - data-consul-0
  - data-consul-1
  - data-consul-2
  - data-consul-3
  - data-consul-4
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - configmaps
  resourceNames:
  - consul-cluster
  verbs:
  - get
  - update
  - delete
- apiGroups:
  - ""
  resources:
  - configmaps
  verbs:
  - create
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  resourceNames:
  - consul-restart
  verbs:
  - get
  - update
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: consul-convene
  labels:
    convene.dev/stateful-set: consul
    app: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: consul-convene
subjects:
- kind: ServiceAccount
  name: consul-convene
---
apiVersion: v1
kind: Service
metadata:
  name: consul-0
  labels:
    convene.dev/stateful-set: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: consul
    statefulset.kubernetes.io/pod-name: consul-0
    convene.dev/reachable: "true"
  ports:
  - name: server
    port: 8300
  - name: serf-lan
    port: 8301
  - name: serf-lan-udp
    port: 8301
    protocol: UDP
  - name: serf-wan
    port: 8302
  - name: serf-wan-udp
    port: 8302
    protocol: UDP
  - name: http
    port: 8500
  - name: https
    port: 8501
  - name: grpc
    port: 8502
  - name: grpc-tls
    port: 8503
---
apiVersion: v1
kind: Service
metadata:
  name: consul-1
  labels:
    convene.dev/stateful-set: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: consul
    statefulset.kubernetes.io/pod-name: consul-1
    convene.dev/reachable: "true"
  ports:
  - name: server
    port: 8300
  - name: serf-lan
    port: 8301
  - name: serf-lan-udp
    port: 8301
    protocol: UDP
  - name: serf-wan
    port: 8302
  - name: serf-wan-udp
    port: 8302
    protocol: UDP
  - name: http
    port: 8500
  - name: https
    port: 8501
  - name: grpc
    port: 8502
  - name: grpc-tls
    port: 8503
---
apiVersion: v1
kind: Service
metadata:
  name: consul-2
  labels:
    convene.dev/stateful-set: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: consul
    statefulset.kubernetes.io/pod-name: consul-2
    convene.dev/reachable: "true"
  ports:
  - name: server
    port: 8300
  - name: serf-lan
    port: 8301
  - name: serf-lan-udp
    port: 8301
    protocol: UDP
  - name: serf-wan
    port: 8302
  - name: serf-wan-udp
    port: 8302
    protocol: UDP
  - name: http
    port: 8500
  - name: https
    port: 8501
  - name: grpc
    port: 8502
  - name: grpc-tls
    port: 8503
---
apiVersion: v1
kind: Service
metadata:
  name: consul-3
  labels:
    convene.dev/stateful-set: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: consul
    statefulset.kubernetes.io/pod-name: consul-3
    convene.dev/reachable: "true"
  ports:
  - name: server
    port: 8300
  - name: serf-lan
    port: 8301
  - name: serf-lan-udp
    port: 8301
    protocol: UDP
  - name: serf-wan
    port: 8302
  - name: serf-wan-udp
    port: 8302
    protocol: UDP
  - name: http
    port: 8500
  - name: https
    port: 8501
  - name: grpc
    port: 8502
  - name: grpc-tls
    port: 8503
---
apiVersion: v1
kind: Service
metadata:
  name: consul-4
  labels:
    convene.dev/stateful-set: consul
  annotations:
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    argocd.argoproj.io/sync-options: Prune=false
spec:
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    app: consul
    statefulset.kubernetes.io/pod-name: consul-4
    convene.dev/reachable: "true"
  ports:
  - name: server
    port: 8300
  - name: serf-lan
    port: 8301
  - name: serf-lan-udp
    port: 8301
    protocol: UDP
  - name: serf-wan
    port: 8302
  - name: serf-wan-udp
    port: 8302
    protocol: UDP
  - name: http
    port: 8500
  - name: https
    port: 8501
  - name: grpc
    port: 8502
  - name: grpc-tls
    port: 8503
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: consul-convene
  labels:
    convene.dev/stateful-set: consul
    app: consul
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: consul
    matchExpressions:
    - key: statefulset.kubernetes.io/pod-name
      operator: Exists
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul
spec:
  serviceName: consul
  replicas: 3
  selector:
    matchLabels:
      app: consul
  template:
    metadata:
      labels:
        app: consul
        convene.dev/reachable: "true"
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: convene
    spec:
      containers:
      - name: consul
        image: hashicorp/consul:1.22.6
        args:
        - agent
        - -server
        - -bootstrap-expect=3
        livenessProbe:
          httpGet:
            path: /live
            port: 8510
            scheme: HTTP
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        volumeMounts:
        - name: data
          mountPath: /consul/data
        - name: convene
          mountPath: /convene
          readOnly: true
        command:
          - /convene/convene
          - run
          - --
        env:
          - name: CONVENE_PROBE_PORT
            value: "8510"
          - name: CONVENE_GRACE_PERIOD
            value: 120s
          - name: CONVENE_REFUSE_READS_UNTIL_READY
            value: "true"
        ports:
          - name: convene
            containerPort: 8510
        terminationMessagePolicy: FallbackToLogsOnError
        readinessProbe:
          httpGet:
            path: /serving
            port: 8510
            scheme: HTTP
          periodSeconds: 1
          timeoutSeconds: 30
          failureThreshold: 2
      serviceAccountName: consul-convene
      serviceAccount: consul-convene
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 120
      initContainers:
        - name: convene
          image: registry.example/convene:0.1.0
          args:
          - install
          - /shared
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: convene
            mountPath: /shared
      volumes:
        - name: convene
          emptyDir: {}
  volumeClaimTemplates:
  - metadata:
      name: data
  podManagementPolicy: Parallel
