# An application whose Pods each have their own Consul client. Needs Kubernetes 1.29.
# Use deploy/examples/sidecar-secure, unless your servers lack ACLs and TLS, as in the tutorial:
#     kubectl apply -k deploy/examples/sidecar
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - app.yaml
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}
