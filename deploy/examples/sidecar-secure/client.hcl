# The client calls the servers over TLS, with a certificate that they give it. Its own API stays at 127.0.0.1:8500, inside the Pod.
tls {
  defaults {
    ca_file         = "/consul/config/ca.pem"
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
  enabled        = true
  default_policy = "deny"
}
