apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: consul-server
  labels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: consul, app.kubernetes.io/component: server}}
  podMetricsEndpoints:
    - port: http
      path: /v1/agent/metrics
      params: &params {format: [prometheus]}
      # The alerts select the servers' metrics by this job name.
      relabelings: &job [{targetLabel: job, replacement: consul-server}]
    # For servers with components/tls, where the API port is named `https`. Certificate verification
    # is skipped because the certificates do not include the Pod IPs.
    - port: https
      scheme: https
      tlsConfig: {insecureSkipVerify: true}
      path: /v1/agent/metrics
      params: *params
      relabelings: *job
    # convene's own metrics.
    - port: convene
      path: /metrics
      relabelings: [{targetLabel: job, replacement: convene}]
