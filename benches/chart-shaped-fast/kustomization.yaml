# The servers of ../chart-shaped.yaml, with the fast elections of deploy/server.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../chart-shaped.yaml]
patches:
  - patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: consul-server-config}
      data:
        timing.hcl: |
          performance { raft_multiplier = 1 }
