# Generated from deploy/templates by `make reference`, which overwrites any edits.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: consul-server
  labels:
    app.kubernetes.io/component: server
    app.kubernetes.io/name: consul
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
  podMetricsEndpoints:
    - port: http
      path: /v1/agent/metrics
      params: {format: [prometheus]}
      # The alerts select the servers' metrics by this job name.
      relabelings: [{targetLabel: job, replacement: consul-server}]
    # With TLS, the API port is named `https`. The certificates include `localhost`, but not the Pod
    # IPs. `ca` is set only with TLS, because the operator may reject a missing ConfigMap.
    - port: https
      scheme: https
      tlsConfig:
        serverName: localhost
      path: /v1/agent/metrics
      params: {format: [prometheus]}
      relabelings: [{targetLabel: job, replacement: consul-server}]
    # convene's own metrics.
    - port: convene
      path: /metrics
      relabelings: [{targetLabel: job, replacement: convene}]
