# For deploy/server: adds alerts, and a PodMonitor by which Prometheus reads the metrics of Consul and convene. Needs the Prometheus
# Operator. docs/monitoring.md explains each alert, and what to do without the operator.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - alerts.yaml
  - pod-monitor.yaml
