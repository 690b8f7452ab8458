# Step 1 of securing an existing cluster, used together with components/secure: see
# docs/security.md. Agents accept TLS, tokens and encrypted gossip, but do not send them yet,
# because agents that have not restarted would reject them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components: [../step-2]
patches:
  - target: {kind: ConfigMap, name: "consul-(server|client)-config"}
    patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: any}
      data:
        transition-1.hcl: |
          encrypt_verify_outgoing = false
          auto_encrypt {
            tls = false
          }
          tls {
            defaults {
              verify_outgoing = false
            }
            internal_rpc {
              verify_server_hostname = false
            }
          }
