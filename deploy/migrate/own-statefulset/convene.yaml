# These changes add convene to your StatefulSet in consul.yaml.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul
spec:
  podManagementPolicy: Parallel
  template:
    metadata:
      labels: {convene.dev/reachable: "true"}
      # Without this annotation, the cluster autoscaler would never remove a node that runs a server, because of the emptyDir volume.
      annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: convene}
    spec:
      serviceAccountName: consul
      terminationGracePeriodSeconds: 120
      initContainers:
        - name: convene
          image: convene
          args: [install, /shared]
          resources: {requests: {cpu: 10m, memory: 16Mi}}
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: consul
          # This command runs convene in front of the image's entrypoint. If your manifest already has a command, such as [consul, agent],
          # add the words of that command after the --.
          command: [/convene/convene, run, --]
          # If the agent fails, `kubectl describe pod` shows the end of the container's log.
          terminationMessagePolicy: FallbackToLogsOnError
          # This line removes your lifecycle hooks, since convene decides whether a server leaves the cluster.
          lifecycle: null
          # `convene doctor` and Prometheus look for a port with this name.
          ports: [{name: convene, containerPort: 8510}]
          env:
            # convene answers the probes at this port. The two probes below replace yours.
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # If you change terminationGracePeriodSeconds, change this too. A server uses this value if it cannot read the Pod's own one from the
            # Kubernetes API.
            - {name: CONVENE_GRACE_PERIOD, value: 120s}
          livenessProbe: {exec: null, tcpSocket: null, httpGet: {path: /live, port: 8510, scheme: HTTP}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {exec: null, tcpSocket: null, httpGet: {path: /serving, port: 8510, scheme: HTTP}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          volumeMounts: [{name: convene, mountPath: /convene, readOnly: true}]
      volumes: [{name: convene, emptyDir: {}}]
