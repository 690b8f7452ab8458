# For deploy/server: servers advertise their Pod IPs. Use this if clients or other datacenters can
# reach Pod IPs but not ClusterIPs. Every restart then changes the server's address and the Raft
# configuration, and takes longer.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Service, name: "consul-server-[0-9]+"}
    patch: |
      apiVersion: v1
      kind: Service
      metadata: {name: any}
      $patch: delete
