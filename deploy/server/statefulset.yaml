apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul-server
  labels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
spec:
  serviceName: consul-server
  replicas: 3
  # With OrderedReady, Kubernetes would create the second server only when the first one is ready. But the first one needs the others to
  # elect a leader.
  podManagementPolicy: Parallel
  selector: {matchLabels: &labels {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: consul
        app.kubernetes.io/component: server
        # The server's own Service selects this label. convene changes the label before the server stops, so that the Service refuses new
        # connections.
        convene.dev/reachable: "true"
      annotations:
        kubectl.kubernetes.io/default-container: consul
        # Without this annotation, the cluster autoscaler would never remove a node that runs a server, because of the emptyDir volumes.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: convene,tmp
    spec:
      # A restart takes only seconds, but a server may first have to wait until another server is ready again.
      terminationGracePeriodSeconds: 120
      serviceAccountName: consul-server
      automountServiceAccountToken: true
      nodeSelector: {kubernetes.io/os: linux}
      securityContext:
        runAsNonRoot: true
        runAsUser: 100
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: *labels}
      # Spreads the servers over the zones, if the nodes have zones. Otherwise the loss of one zone could cost the quorum.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          # Do not use DoNotSchedule here: it could block a server whose volume exists in only one zone.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: *labels}
      initContainers:
        - name: convene
          image: convene
          args: [install, /shared]
          resources: {requests: {cpu: 10m, memory: 16Mi}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: consul
          image: hashicorp/consul
          command: [/convene/convene, run, --]
          args: [consul, agent, -server, -data-dir=/consul/data, -config-dir=/consul/config]
          ports:
            - {name: http, containerPort: 8500}
            - {name: server, containerPort: 8300}
            - {name: serf-lan, containerPort: 8301}
            - {name: serf-lan-udp, containerPort: 8301, protocol: UDP}
            - {name: dns-tcp, containerPort: 8600}
            - {name: dns-udp, containerPort: 8600, protocol: UDP}
            - {name: convene, containerPort: 8510}
          env:
            # convene answers the probes at this port.
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # If you change terminationGracePeriodSeconds, change this too. A server uses this value if it cannot read the Pod's own one from the
            # Kubernetes API.
            - {name: CONVENE_GRACE_PERIOD, value: 120s}
          # If the agent fails, `kubectl describe pod` shows the end of the container's log.
          terminationMessagePolicy: FallbackToLogsOnError
          # There is no CPU limit, since a throttled leader loses its leadership.
          resources: {requests: {cpu: 100m, memory: 256Mi}}
          livenessProbe: {httpGet: {path: /live, port: 8510}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # Since Kubernetes 1.37, a rollout replaces all servers that are not ready at once. So /serving outlasts an election, and the long
          # timeout outlasts a disk that stalls.
          readinessProbe: {httpGet: {path: /serving, port: 8510}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          securityContext: *restricted
          volumeMounts:
            - {name: config, mountPath: /consul/config, readOnly: true}
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: data, mountPath: /consul/data}
            # Consul needs /tmp for snapshots, and the root file system is read-only.
            - {name: tmp, mountPath: /tmp}
      volumes:
        # This must stay the first volume in the list, since components add their files to the first volume.
        - {name: config, projected: {sources: [{configMap: {name: consul-server-config}}]}}
        - {name: convene, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
