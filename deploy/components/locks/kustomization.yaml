# For deploy/server: applications keep their locks while a server is away for up to 25 s, as when its image is pulled. Use this component only
# if no clients are members of the cluster: see docs/applications.md#locks.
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
            suspicion_mult = 30
          }
