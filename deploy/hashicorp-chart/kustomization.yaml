# Adds a Service for each of up to five servers, and convene's rights, to a release of HashiCorp's Helm chart. The servers' image must
# contain convene: see docs/migrate.md. If your release sets `global.name=consul`, run this command:
#     kubectl apply -n NAMESPACE -k deploy/hashicorp-chart
# Without `global.name`, the chart puts the name of the release in front of all names. Then run this command, with that name instead of
# RELEASE:
#     kubectl kustomize deploy/hashicorp-chart | sed 's/consul-/RELEASE-consul-/' | kubectl apply -n NAMESPACE -f -
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - access.yaml
  - services.yaml
