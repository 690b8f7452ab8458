# Adds convene to Consul servers that already run in your own StatefulSet. The servers keep their data.
# For a new migration, use `convene inject`, which makes these changes to your own manifest (docs/migrate.md).
# This directory remains for existing users:
#     kubectl apply -k deploy/migrate/own-statefulset
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - access.yaml
  - consul.yaml
  - services.yaml
patches:
  - path: convene.yaml
  - path: headless-service.yaml
images:
  - {name: convene, newTag: 0.1.0}
