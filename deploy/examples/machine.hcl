# A client on a VM outside Kubernetes, for servers with the `secure` and `external` components.
# docs/applications.md has the commands that copy its secrets.

# Replace these with the addresses of your servers' load balancers.
retry_join = ["203.0.113.10", "203.0.113.11", "203.0.113.12"]
tls {
  defaults {
    ca_file         = "/etc/consul.d/ca.pem"
    verify_outgoing = true
  }
  internal_rpc {
    verify_server_hostname = true
  }
}
auto_encrypt {
  tls = true
}
acl {
  enabled = true
}
