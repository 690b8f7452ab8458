# For deploy/server: gives each server a load balancer, whose address the server advertises. So machines, other Kubernetes clusters and
# other datacenters can reach the servers. First turn on TLS, ACLs and gossip encryption, and remove the components step-1 and step-2.
# docs/applications.md has the steps to add this component, and to remove it again.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: Service, name: "consul-server-[0-9]+"}
    patch: |
      - {op: add, path: /spec/type, value: LoadBalancer}
      # A cloud may replace a load balancer that gets a second IP family. Kubernetes keeps a policy that is left out.
      - {op: replace, path: /spec/ipFamilyPolicy, value: SingleStack}
      # Open only the ports that other agents need. So Consul's HTTP API cannot be reached from outside.
      - op: replace
        path: /spec/ports
        value:
          - {name: server, port: 8300}
          - {name: serf-lan, port: 8301}
          - {name: serf-lan-udp, port: 8301, protocol: UDP}
          - {name: serf-wan, port: 8302}
          - {name: serf-wan-udp, port: 8302, protocol: UDP}
