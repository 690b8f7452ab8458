# Generated from deploy/templates by `make reference`, which overwrites any edits.
# This is a Deployment because `kubectl apply` cannot change the image of an existing Job.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: consul-secure
  labels:
    app.kubernetes.io/component: secure
    app.kubernetes.io/name: consul
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: secure}
  template:
    metadata:
      # Without safe-to-evict-local-volumes, the cluster autoscaler would not remove this Pod's node.
      labels:
        app.kubernetes.io/component: secure
        app.kubernetes.io/name: consul
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: convene
        kubectl.kubernetes.io/default-container: secure
    spec:
      # convene can be killed at any time, because each change is a single API call.
      terminationGracePeriodSeconds: 1
      serviceAccountName: consul-secure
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
          volumeMounts: [{name: convene, mountPath: /shared}]
      containers:
        - name: secure
          # The servers' image tells convene their Consul version, and provides the CLI for `kubectl exec`.
          # New servers wait for the Secrets, and a smaller request would starve convene on a busy node.
          image: hashicorp/consul
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          command: [/convene/convene, secrets]
          env:
            # For `kubectl exec deployment/consul-secure -- consul …`. convene writes both files.
            - {name: CONSUL_HTTP_ADDR, value: "https://consul:8501"}
            - {name: CONSUL_CACERT, value: /tmp/ca.pem}
            - {name: CONSUL_HTTP_TOKEN_FILE, value: /tmp/management-token}
          terminationMessagePolicy: FallbackToLogsOnError
          # The Pod becomes Ready once all tokens exist in Consul.
          startupProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 1800}
          # Some admission policies require both probes. They also pass while Consul is down.
          readinessProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 30, timeoutSeconds: 10}
          livenessProbe: {exec: {command: [cat, /tmp/complete]}, periodSeconds: 30, timeoutSeconds: 10}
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
