# For deploy/server, with or without deploy/client: enables ACLs, TLS and gossip encryption for a
# new cluster, and creates the required Secrets. docs/security.md lists them, and has the steps for
# an existing cluster.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - ../../policies
  - access.yaml
  - deployment.yaml
components:
  - ../acls
  - ../gossip-encryption
  - ../tls
replacements:
  # Use the same images as the servers.
  - source: {kind: StatefulSet, name: consul-server, fieldPath: "spec.template.spec.containers.[name=consul].image"}
    targets:
      - select: {kind: Deployment, name: consul-secure}
        fieldPaths: ["spec.template.spec.containers.[name=secure].image"]
  - source: {kind: StatefulSet, name: consul-server, fieldPath: "spec.template.spec.initContainers.[name=convene].image"}
    targets:
      - select: {kind: Deployment, name: consul-secure}
        fieldPaths: ["spec.template.spec.initContainers.[name=convene].image"]
