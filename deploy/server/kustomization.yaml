# Three Consul servers on three nodes. This base has no ACLs or TLS, so install it through a
# kustomization of your own, next to deploy/:
#     resources: [deploy/server]
#     components: [deploy/components/secure]
# If you have fewer nodes, add components/one-node: see docs/install.md.
# Consul's config is in server.hcl. To change the number of servers, set `replicas` in your own
# kustomization: see docs/operate.md. The Services and RBAC rules here cover up to five servers.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - access.yaml
  - pod-disruption-budget.yaml
  - services.yaml
  - statefulset.yaml
configMapGenerator:
  - name: consul-server-config
    files: [server.hcl]
images:
  - {name: convene, newTag: 0.1.0}
  - {name: hashicorp/consul, newTag: 1.22.6}
