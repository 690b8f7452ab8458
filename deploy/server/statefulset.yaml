# Generated from deploy/templates by `make reference`, which overwrites any edits.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul-server
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  serviceName: consul-server
  replicas: 3
  # OrderedReady would deadlock: the first server cannot become ready until the others exist to
  # elect a leader.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  template:
    metadata:
      # The per-Pod Service selects the label convene.dev/reachable. convene changes it before the
      # server stops, so that the Service refuses new connections. Without
      # safe-to-evict-local-volumes, the cluster autoscaler would not remove a server's node.
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/name: consul
        convene.dev/reachable: "true"
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: convene,tmp
        kubectl.kubernetes.io/default-container: consul
    spec:
      # A restart takes seconds, but a server may first have to wait for another to become ready.
      terminationGracePeriodSeconds: 120
      serviceAccountName: consul-server
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 1000
        runAsGroup: 1000
        runAsNonRoot: true
        runAsUser: 100
        seccompProfile:
          type: RuntimeDefault
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
      topologySpreadConstraints:
        # Spreads the servers across zones, if there are any, so that a zone outage does not break
        # quorum.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          # DoNotSchedule could block a server whose volume is bound to one zone.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
      initContainers:
        - name: convene
          args: [install, /shared]
          image: convene
          resources:
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: convene, mountPath: /shared}
      containers:
        - name: consul
          # Avoid a CPU limit, since a throttled leader loses its leadership.
          image: hashicorp/consul
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          command: [/convene/convene, run, --]
          args:
            - consul
            - agent
            - -server
            - -data-dir=/consul/data
            - -config-dir=/consul/config
          ports:
            - {name: http, containerPort: 8500}
            - {name: server, containerPort: 8300}
            - {name: serf-lan, containerPort: 8301}
            - {name: serf-lan-udp, containerPort: 8301, protocol: UDP}
            - {name: dns-tcp, containerPort: 8600}
            - {name: dns-udp, containerPort: 8600, protocol: UDP}
            - {name: convene, containerPort: 8510}
          env:
            # convene serves its HTTP probes on this port.
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # Keep this equal to terminationGracePeriodSeconds. convene falls back on it if it
            # cannot read its Pod.
            - {name: CONVENE_GRACE_PERIOD, value: 120s}
            # Moves the client agents off a restarting server. Set this to "false" if a job runs
            # `consul force-leave` on failed members.
            - {name: CONVENE_WITHDRAW, value: "true"}
          # If the agent fails, `kubectl describe pod` shows the tail of its log.
          terminationMessagePolicy: FallbackToLogsOnError
          livenessProbe: {httpGet: {path: /live, port: 8510}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # Since Kubernetes 1.37, a rollout replaces all unready servers at once. /serving
          # therefore keeps succeeding during an election, and the long timeout tolerates a stalled
          # disk.
          readinessProbe: {httpGet: {path: /serving, port: 8510}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          volumeMounts:
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
            # Consul needs /tmp for snapshots, and the root file system is read-only.
            - {name: tmp, mountPath: /tmp}
      volumes:
        # Keep this volume first: kustomize components add their files to it by index.
        - name: config
          projected:
            sources:
              - configMap: {name: consul-server-config}
        - {name: convene, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  # These are immutable, so they have no labels.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
