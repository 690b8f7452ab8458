# For deploy/server: gives each server a load balancer and advertises its address, so that VMs,
# other Kubernetes clusters and other datacenters can reach the servers. First enable TLS, ACLs and
# gossip encryption, and remove the step-1 and step-2 components. See docs/applications.md for how
# to add and remove this component.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Service, name: "consul-server-[0-9]+"}
    patch: |
      - {op: add, path: /spec/type, value: LoadBalancer}
      # A cloud provider may recreate a load balancer that gains a second IP family. Set the policy
      # explicitly, because Kubernetes keeps the previous one if it is omitted.
      - {op: replace, path: /spec/ipFamilyPolicy, value: SingleStack}
      # Expose only the ports that other agents need, which keeps the HTTP API private.
      - op: replace
        path: /spec/ports
        value:
          - {name: server, port: 8300}
          - {name: serf-lan, port: 8301}
          - {name: serf-lan-udp, port: 8301, protocol: UDP}
          - {name: serf-wan, port: 8302}
          - {name: serf-wan-udp, port: 8302, protocol: UDP}
