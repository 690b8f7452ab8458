# This patch adds convene to your StatefulSet in consul.yaml.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: consul
spec:
  podManagementPolicy: Parallel
  template:
    metadata:
      labels: {convene.dev/reachable: "true"}
      # Without this annotation, the emptyDir volume would stop the cluster autoscaler from removing a server's node.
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
          # Wraps the image's entrypoint. If your manifest already has a command, such as [consul, agent], append it after the --.
          command: [/convene/convene, run, --]
          # If the agent fails, `kubectl describe pod` then shows the tail of its log.
          terminationMessagePolicy: FallbackToLogsOnError
          # Removes your lifecycle hooks, because convene decides whether a server leaves the cluster.
          lifecycle: null
          # `convene doctor` and Prometheus look the port up by this name.
          ports: [{name: convene, containerPort: 8510}]
          env:
            # convene serves its HTTP probes on this port. The two probes below replace yours.
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # Keep this equal to terminationGracePeriodSeconds. convene falls back on it if it cannot read its Pod.
            - {name: CONVENE_GRACE_PERIOD, value: 120s}
          livenessProbe: {exec: null, tcpSocket: null, httpGet: {path: /live, port: 8510, scheme: HTTP}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {exec: null, tcpSocket: null, httpGet: {path: /serving, port: 8510, scheme: HTTP}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 2}
          volumeMounts: [{name: convene, mountPath: /convene, readOnly: true}]
      volumes: [{name: convene, emptyDir: {}}]
