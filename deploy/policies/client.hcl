# The policy for the clients' token, which the agent and convene share: see deploy/components/acls.
# components/secure creates the policy and the token. To create them yourself:
#     consul acl policy create -name consul-client -rules @deploy/policies/client.hcl
#     consul acl token create -policy-name consul-client -secret TOKEN    # the one in the Secret consul-client-acl
# Clients are named after their node or Pod, so the rules allow all names except the servers'.
# Applications need their own tokens.

# convene makes the agent leave on shutdown, and rejoin if it loses the servers. Without this
# permission, convene triggers the leave with a signal. Consul can abort such a leave, and the
# node's next client is then missing from Consul for one or two minutes.
agent_prefix "" {
  policy = "write"
}
agent_prefix "consul-server-" {
  policy = "deny"
}

# The agent registers itself in the catalog. convene checks which servers are alive, and whether
# they list the agent as alive.
node_prefix "" {
  policy = "write"
}
node_prefix "consul-server-" {
  policy = "read"
}

# For anti-entropy. Without this permission, the agent would re-register all its services every
# minute.
service_prefix "" {
  policy = "read"
}
