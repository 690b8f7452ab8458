# For deploy/server: lets applications keep their locks while a server is down for up to 100 s, for
# example during an image pull. Use this component only if the cluster has no client agents: see
# docs/applications.md#locks.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: ConfigMap, name: consul-server-config}
    patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: any}
      data:
        locks.hcl: |
          gossip_lan {
            suspicion_mult = 100
          }
