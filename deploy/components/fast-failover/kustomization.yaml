# For deploy/server: if a server's node dies, the `consul` Service stops routing to it within
# seconds instead of a minute. The `admin` and `edit` roles cannot grant the required permission.
# Running servers pick it up within 30 s, without a restart. See
# docs/reference/servers.md#a-node-dies.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [access.yaml]
