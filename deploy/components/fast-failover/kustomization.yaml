# For deploy/server: if a server's node dies, the Service `consul` stops sending connections there after seconds, instead of a minute.
# The roles `admin` and `edit` cannot grant this right. The servers do not restart, and use it within 30 s. It has no effect with
# components/init-container, where convene does not keep running. See docs/reference/servers.md#a-node-dies.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [access.yaml]
