# For deploy/server and deploy/client: enables ACLs with a default policy of deny.
#
# Enable TLS too, because convene sends its token to other servers only over TLS. Without TLS, a
# server that lost its volume can rejoin only after autopilot removes its old Raft peer. Consul does
# that by default, but convene disables it in clusters without ACLs. If you add ACLs without TLS to
# such a cluster, re-enable it:
#     consul operator autopilot set-config -cleanup-dead-servers=true
#
# Requires the Secrets consul-server-acl for servers and consul-client-acl for clients. Each holds
# one token under two keys: `token` for convene and `token.hcl` for the agent. components/secure
# includes this component and creates the Secrets and tokens. To create them yourself, see the
# commands in deploy/policies. The servers of a new cluster also need a management token, so their
# `token.hcl` is:
#     acl { tokens { agent = "TOKEN", initial_management = "MANAGEMENT-TOKEN" } }
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: consul-server}
    patch: |
      - {op: test, path: /spec/template/spec/volumes/0/name, value: config}
      - {op: add, path: /spec/template/spec/volumes/0/projected/sources/-, value: {secret: {name: consul-server-acl}}}
  - target: {kind: DaemonSet, name: consul-client}
    patch: |
      - {op: test, path: /spec/template/spec/volumes/0/name, value: config}
      - {op: add, path: /spec/template/spec/volumes/0/projected/sources/-, value: {secret: {name: consul-client-acl}}}
  - target: {kind: "StatefulSet|DaemonSet", name: "consul-(server|client)"}
    patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: any}
      spec:
        template:
          spec:
            containers: [{name: consul, env: [{name: CONSUL_HTTP_TOKEN_FILE, value: /consul/config/token}]}]
  - target: {kind: ConfigMap, name: "consul-(server|client)-config"}
    patch: |
      apiVersion: v1
      kind: ConfigMap
      metadata: {name: any}
      data:
        acl.hcl: |
          acl {
            enabled        = true
            default_policy = "deny"
          }
