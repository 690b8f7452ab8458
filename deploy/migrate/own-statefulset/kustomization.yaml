# Adds convene to Consul servers that already run in your own StatefulSet. The servers keep their data.
# To start, use `convene inject` instead: it does the same with your own manifest (docs/migrate.md). This directory stays for
# those who apply it already:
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
