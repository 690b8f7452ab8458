# This is a Deployment because `kubectl apply` cannot change the image of an existing Job.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: consul-secure
  labels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: secure}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: &labels {app.kubernetes.io/name: consul, app.kubernetes.io/component: secure}}
  template:
    metadata:
      labels: *labels
      annotations:
        kubectl.kubernetes.io/default-container: secure
        # Otherwise the emptyDir volume would stop the cluster autoscaler from removing this Pod's
        # node.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: convene
    spec:
      # convene can be killed at any time, because each change is a single API call.
      terminationGracePeriodSeconds: 1
      serviceAccountName: consul-secure
      automountServiceAccountToken: true
      nodeSelector: {kubernetes.io/os: linux}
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
          resources: {requests: {cpu: 10m, memory: 16Mi}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: secure
          # convene does not need this image. It provides the Consul CLI for `kubectl exec`.
          image: hashicorp/consul
          command: [/convene/convene, secrets]
          env:
            # For `kubectl exec deployment/consul-secure -- consul …`. convene writes both files.
            - {name: CONSUL_HTTP_ADDR, value: "https://consul:8501"}
            - {name: CONSUL_CACERT, value: /tmp/ca.pem}
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /tmp/management-token}
          # If convene fails, `kubectl describe pod` shows why.
          terminationMessagePolicy: FallbackToLogsOnError
          # The Pod becomes Ready once all tokens exist in Consul.
          startupProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 1800}
          # New servers wait for these Secrets, and a smaller request would starve convene on a busy
          # node.
          resources: {requests: {cpu: 100m, memory: 64Mi}}
          securityContext: *restricted
          volumeMounts:
            - {name: convene, mountPath: /convene, readOnly: true}
            - {name: policies, mountPath: /policies, readOnly: true}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: convene, emptyDir: {}}
        - {name: policies, configMap: {name: consul-policies}}
        # convene reads the datacenter and domain from here, for the names in the server
        # certificate.
        - {name: config, configMap: {name: consul-server-config}}
        # The files in /tmp contain secrets, so keep them in memory.
        - {name: tmp, emptyDir: {medium: Memory}}
