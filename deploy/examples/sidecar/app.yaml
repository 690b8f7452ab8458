apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 2
  # Keep the old Pods until the new ones are ready. A new Pod never becomes ready if its agent cannot join the cluster.
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  selector: {matchLabels: &labels {app.kubernetes.io/name: app}}
  template:
    metadata:
      labels: *labels
      # Otherwise the emptyDir volumes would stop the cluster autoscaler from removing this Pod's
      # node.
      annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: "convene,consul"}
    spec:
      # The client does not use the Kubernetes API: it finds the servers by DNS.
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 100
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: convene
          image: convene
          args: [install, /shared]
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: convene, mountPath: /shared}]
        - name: consul
          image: hashicorp/consul
          # Makes this a native sidecar, which starts before the application and stops after it.
          restartPolicy: Always
          command: [/convene/convene, run, --]
          # The name of the servers' headless Service. If the servers run in another namespace, write consul-server.NAMESPACE.svc instead.
          args: [consul, agent, -data-dir=/consul/data, -retry-join=consul-server]
          env:
            # convene serves its HTTP probes on this port.
            - {name: CONVENE_PROBE_PORT, value: "8510"}
            # Keep this equal to the Pod's terminationGracePeriodSeconds, which defaults to 30.
            - {name: CONVENE_GRACE_PERIOD, value: 30s}
          # If the agent fails, `kubectl describe pod` shows the tail of its log.
          terminationMessagePolicy: FallbackToLogsOnError
          # The application starts only when the agent has joined the cluster. If the servers fail later, the application keeps running.
          startupProbe: {httpGet: {path: /joined, port: 8510}, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 60}
          livenessProbe: {httpGet: {path: /live, port: 8510}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          securityContext: *restricted
          volumeMounts:
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: consul, mountPath: /consul/data}
      containers:
        # Replace this container with your application, which reaches the Consul client at
        # 127.0.0.1:8500.
        - name: app
          image: hashicorp/consul
          command: [consul, watch, -type=services, cat]
          securityContext: *restricted
      volumes:
        - {name: convene, emptyDir: {}}
        - {name: consul, emptyDir: {}}
