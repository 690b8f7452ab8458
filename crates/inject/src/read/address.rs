//! Reads the address that the servers advertise, and finds the user's Service behind it.

use super::Servers;
use crate::typed::typed;
use convene_pod::Agent;
use convene_pod::discovery::cluster_ips;
use convene_pod::scripts::mentions;
use k8s_openapi::api::core::v1::EnvVar;
use serde_json::Value;
use std::net::IpAddr;

/// An advertised address that is evidently not the Pod's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FixedAddress {
    Literal(IpAddr),
    /// A `*_SERVICE_HOST` variable, which the kubelet sets to the ClusterIP of a Service.
    ServiceHost,
}

/// Returns `None` also for a template or another variable, which usually yield the Pod IP.
pub fn fixed_address(agent: &Agent) -> Option<FixedAddress> {
    let text = agent.config.text("advertise_addr")?;
    if text.contains("_SERVICE_HOST") {
        return Some(FixedAddress::ServiceHost);
    }
    let ip: IpAddr = text.trim_matches(['[', ']']).parse().ok()?;
    (!ip.is_loopback() && !ip.is_unspecified()).then_some(FixedAddress::Literal(ip))
}

/// Whether the advertised address comes from a variable with the IP of the Pod's node.
pub fn advertises_node_ip(agent: &Agent) -> bool {
    let names = (agent.container.env.iter().flatten())
        .filter(|variable| is_from_field(variable, "status.hostIP"))
        .map(|variable| variable.name.clone())
        .collect();
    let address = agent.config.text("advertise_addr");
    address.is_some_and(|text| mentions(text, &names))
}

/// Whether a variable comes from a field of the Pod. `status.podIP` also matches `status.podIPs`.
pub(super) fn is_from_field(variable: &EnvVar, path: &str) -> bool {
    let source = variable.value_from.as_ref();
    let field = source.and_then(|source| source.field_ref.as_ref());
    field.is_some_and(|field| field.field_path.starts_with(path))
}

/// Returns the Service in the manifest that selects the servers and has their advertised address.
pub fn advertised_service<'a>(servers: &Servers<'a>) -> Option<&'a Value> {
    let Some(FixedAddress::Literal(ip)) = fixed_address(&servers.agent) else {
        return None;
    };
    servers
        .siblings("Service")
        .find(|object| cluster_ips(&typed(object)).contains(&ip) && servers.is_behind(object))
}
