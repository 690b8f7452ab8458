# Step 2 of securing an existing cluster, used together with components/secure: see
# docs/security.md. Agents encrypt and authenticate all outgoing traffic, but still accept traffic
# without TLS, a token or the gossip key.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: ConfigMap, name: "consul-(server|client)-config"}
    patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: any}
      data:
        # Consul reads this file last, so these settings override those of the other components.
        transition.hcl: |
          encrypt_verify_incoming = false
          acl {
            default_policy = "allow"
          }
          ports {
            http = 8500
          }
          tls {
            defaults {
              verify_incoming = false
            }
          }
  - target: {kind: Service, name: consul}
    patch: |
      - {op: add, path: /spec/ports/-, value: {name: http, port: 8500}}
  - target: {kind: DaemonSet, name: consul-client}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/ports/-, value: {name: http, containerPort: 8500, hostPort: 8500}}
