# An application whose Pods each have their own Consul client. The clients join the servers of deploy/server. Needs Kubernetes 1.29.
# For secure servers, such as those of the Helm chart, use deploy/examples/sidecar-secure.
#     kubectl apply -k deploy/examples/sidecar
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - app.yaml
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}
