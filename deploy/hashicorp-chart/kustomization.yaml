# Adds per-Pod Services for up to five servers, and convene's RBAC permissions, to a release of
# HashiCorp's Helm chart whose server image contains convene. With that chart's probe, the Services
# let a rollout give wrong answers, so a new adopter applies only access.yaml. If the servers
# advertise these Services, see docs/combined-image.md before you delete one.
# If your release sets `global.name=consul`, run:
#     kubectl apply -n NAMESPACE -k deploy/hashicorp-chart
# Without `global.name`, the chart prefixes all names with the release name. In that case,
# substitute it for RELEASE and run:
#     kubectl kustomize deploy/hashicorp-chart | sed 's/consul-/RELEASE-consul-/' | kubectl apply -n NAMESPACE -f -
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - access.yaml
  - services.yaml
patches:
  # sync-catalog would otherwise register each Service in Consul.
  - target: {kind: Service}
    patch: |
      apiVersion: v1
      kind: Service
      metadata: {name: any, annotations: {consul.hashicorp.com/service-sync: "false"}}
