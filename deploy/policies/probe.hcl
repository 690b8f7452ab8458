# The policy for a read-only token for Prometheus. `convene check` can also use it instead of the
# agent's token. To create the policy:
#     consul acl policy create -name consul-probe -rules @deploy/policies/probe.hcl

# `check ready` reads the agent's identity and whether it is replicating the leader's log.
# Prometheus reads the metrics.
agent_prefix "" {
  policy = "read"
}

# `check ready` reads whether the leader lists this server as a voter.
operator = "read"

# `check joined` reads whether a server is alive.
node_prefix "" {
  policy = "read"
}
