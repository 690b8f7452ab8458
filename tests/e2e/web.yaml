# The example application from docs/applications.md: five Pods that listen on port 8080 and are
# replaced one at a time.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 5
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector: {matchLabels: &labels {app.kubernetes.io/name: web}}
  template:
    metadata:
      labels: *labels
      annotations: {convene.dev/service-names: web}
    spec:
      readinessGates: [{conditionType: convene.dev/registered}]
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 100, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: web
          image: CONSUL_IMAGE
          # Accepts and closes each connection. BusyBox in the Consul image has no httpd.
          command: [nc, -ll, -p, "8080", -e, /bin/true]
          ports: [{containerPort: 8080}]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
