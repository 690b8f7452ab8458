# The policy for the token of `convene sync`, which registers applications on all nodes: see
# deploy/components/sync. components/secure creates the policy and the token. To create them
# yourself:
#     consul acl policy create -name consul-sync -rules @deploy/policies/sync.hcl
#     consul acl token create -policy-name consul-sync -secret TOKEN    # the one in the Secret consul-sync-acl

# `convene sync` registers the applications' services. If their names share a prefix, restrict this
# rule to it.
service_prefix "" {
  policy = "write"
}

# `convene sync` opens the readiness gate only after it finds the services in the catalog.
node_prefix "" {
  policy = "read"
}

# `convene sync` lists the services of the node's agent.
agent_prefix "" {
  policy = "read"
}
