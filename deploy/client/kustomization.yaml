# A Consul client on every node, with its API on the node's IP (status.hostIP). This base has no
# ACLs or TLS, so install it through a kustomization of your own, next to deploy/:
#     resources: [deploy/server, deploy/client]
#     components: [deploy/components/secure]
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
