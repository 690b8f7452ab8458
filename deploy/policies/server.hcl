# The policy for the servers' token, which the agent and convene share: see deploy/components/acls.
# components/secure creates the policy and the token. To create them yourself:
#     consul acl policy create -name consul-server -rules @deploy/policies/server.hcl
#     consul acl token create -policy-name consul-server -secret TOKEN    # the one in the Secret consul-server-acl
# Servers are named after their Pods, whose prefix is the StatefulSet's name: "consul-server-".

# convene reads the agent's Raft log position, and makes it join the cluster, or leave on a
# scale-down.
agent_prefix "consul-server-" {
  policy = "write"
}

# convene lists the voters, transfers leadership before a restart, and removes the Raft peer of a
# server that lost its volume. It also disables autopilot's dead server cleanup, so that stopped
# servers stay voters. Consul has no narrower rule for these operations.
operator = "write"

# The agent registers itself in the catalog. convene reads which servers are alive.
node_prefix "consul-server-" {
  policy = "write"
}

# DNS queries carry no token, so the agent resolves them with these permissions. Needed only if
# `acl.tokens.dns` is set to this token, as with components/secure.
node_prefix "" {
  policy = "read"
}
service_prefix "" {
  policy = "read"
}
