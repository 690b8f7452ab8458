//! Code that several tests share: Consul, servers on loopback addresses, an HTTP server, and a
//! simulated Kubernetes API.

pub mod consul;
pub mod disk;
pub mod dns;
pub mod http;
pub mod kubernetes;
pub mod kustomize;
pub mod rpc;
pub mod server;
pub mod skip;
#[allow(dead_code, reason = "only the tests on Kubernetes have ACLs")]
pub mod whole_state;
