# For deploy/server: adds alerts and a PodMonitor that scrapes Consul and convene. Requires the
# Prometheus Operator. docs/monitoring.md explains each alert and the setup without the operator.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - alerts.yaml
  - pod-monitor.yaml
# Tells ca.yaml whether an earlier component has enabled TLS. A later one adds the CA itself.
replacements:
  - source: {kind: StatefulSet, name: consul-server, fieldPath: spec.template.spec.containers.0.ports.0.name}
    targets: [{select: {kind: PodMonitor, name: consul-server}, fieldPaths: [metadata.annotations.api-port], options: {create: true}}]
transformers: [ca.yaml]
