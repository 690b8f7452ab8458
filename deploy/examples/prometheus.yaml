# Scrape configs for the Consul servers and convene, for Prometheus without the operator. Replace
# the uppercase placeholders. Keep the job names and labels, which the alerts depend on.
scrape_configs:
  - job_name: consul-server
    metrics_path: /v1/agent/metrics
    params: {format: [prometheus]}
    # Without TLS, use `http` here and in the regex, and remove `tls_config`. Without ACLs, remove
    # `authorization`.
    scheme: https
    # The CA is `ca.pem` in the ConfigMap consul-ca. The certificates include `localhost`, but not
    # the Pod IPs.
    tls_config: {ca_file: FILE-WITH-THE-CA, server_name: localhost}
    authorization: {credentials_file: FILE-WITH-THE-TOKEN}
    kubernetes_sd_configs: &pods [{role: pod, namespaces: {names: [NAMESPACE]}}]
    relabel_configs:
      - source_labels: &port
          - __meta_kubernetes_pod_label_app_kubernetes_io_name
          - __meta_kubernetes_pod_label_app_kubernetes_io_component
          - __meta_kubernetes_pod_container_port_name
        regex: consul;server;https
        action: keep
      - &namespace {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - &pod {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
  - job_name: convene
    metrics_path: /metrics
    kubernetes_sd_configs: *pods
    relabel_configs:
      - {source_labels: *port, regex: consul;server;convene, action: keep}
      - *namespace
      - *pod
