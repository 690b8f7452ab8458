# For deploy/server: adds alerts and a PodMonitor that scrapes Consul and convene. Requires the
# Prometheus Operator. docs/monitoring.md explains each alert and the setup without the operator.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - alerts.yaml
  - pod-monitor.yaml
