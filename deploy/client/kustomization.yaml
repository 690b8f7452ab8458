# Installs a Consul client on every node. Applications reach it on port 8500 of their node's IP
# (status.hostIP).
#     kubectl apply -k deploy/client
# The namespace needs the privileged Pod Security level, because the client uses a hostPort.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - daemonset.yaml
configMapGenerator:
  - name: consul-client-config
    files: [client.hcl]
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}
