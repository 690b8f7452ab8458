//! Checks whether the NetworkPolicies in the manifest block traffic that convene needs.
//!
//! Policies are additive: once any of them isolates the Pods in one direction, traffic needs a rule
//! in at least one of them. A rule that depends on unknown addresses is assumed to allow the
//! traffic.

use crate::read::Servers;
use crate::read::config::probe_port;
use crate::typed::typed;
use crate::values::{items, name, strings};
use convene_pod::discovery::selects;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

/// The ports on which the API server usually listens. Policies apply to the target port, so
/// allowing port 443 of the `kubernetes` Service is not always enough.
const API_PORTS: [u16; 3] = [443, 6443, 8443];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

/// Warns if the servers cannot reach the Kubernetes API.
pub(super) fn blocked_api_warning(servers: &Servers) -> Option<String> {
    let policies = blocking_policies(servers, Direction::Egress, |rule| {
        // The API server is not a Pod, so only an `ipBlock` can match it.
        is_empty_or_any(&rule["to"], |peer| !peer["ipBlock"].is_null())
            && API_PORTS.iter().any(|port| allows_port(rule, *port, None))
    })?;
    Some(format!(
        "NetworkPolicy {policies} blocks egress to the Kubernetes API, which convene needs to \
         form a cluster and to coordinate restarts: allow TCP to the addresses and port in \
         `kubectl get endpointslices kubernetes -n default`"
    ))
}

/// Warns if the servers cannot reach each other's probe port.
pub(super) fn blocked_probe_port_warning(servers: &Servers) -> Option<String> {
    let port = probe_port(&servers.agent, servers.agent.form)?;
    let port_name = items(&servers.container()["ports"])
        .find(|entry| entry["containerPort"] == port)
        .and_then(|entry| entry["name"].as_str())
        .unwrap_or("convene");
    let blockers: Vec<String> = [
        (Direction::Ingress, "from", "ingress"),
        (Direction::Egress, "to", "egress"),
    ]
    .into_iter()
    .filter_map(|(direction, peers_field, label)| {
        let policies = blocking_policies(servers, direction, |rule| {
            allows_port(rule, port, Some(port_name))
                && is_empty_or_any(&rule[peers_field], |peer| is_peer(servers, peer))
        })?;
        Some(format!("{policies} ({label})"))
    })
    .collect();
    (!blockers.is_empty()).then(|| {
        format!(
            "NetworkPolicy {} may block the probe port {port}, on which the servers query \
             each other's disk status: allow TCP port {port} between the servers",
            blockers.join(" and ")
        )
    })
}

/// Whether a rule's peer includes the servers. Of their namespace's labels, only its name and
/// the labels of a Namespace in the manifest are known.
fn is_peer(servers: &Servers, peer: &Value) -> bool {
    let namespace = servers.set["metadata"]["namespace"]
        .as_str()
        .unwrap_or_default();
    let object = servers
        .manifest
        .iter()
        .find(|it| it["kind"] == "Namespace" && name(it) == namespace);
    let mut labels = object
        .and_then(|it| typed::<ObjectMeta>(&it["metadata"]).labels)
        .unwrap_or_default();
    labels.insert(
        "kubernetes.io/metadata.name".to_owned(),
        namespace.to_owned(),
    );
    (peer["podSelector"].is_null() || servers.is_selected_by(&peer["podSelector"]))
        && selects(&typed(&peer["namespaceSelector"]), &labels)
}

/// Returns the comma-separated names of the policies that isolate the Pods. `None` if there are
/// no such policies, or if one of their rules allows the traffic.
fn blocking_policies(
    servers: &Servers,
    direction: Direction,
    allows_traffic: impl Fn(&Value) -> bool,
) -> Option<String> {
    let field = match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    };
    let policies: Vec<&Value> = servers
        .siblings("NetworkPolicy")
        .filter(|policy| applies_to(&policy["spec"], direction))
        .filter(|policy| {
            let selector = &policy["spec"]["podSelector"];
            selector.is_null() || servers.is_selected_by(selector)
        })
        .collect();
    let is_allowed = policies
        .iter()
        .flat_map(|policy| items(&policy["spec"][field]))
        .any(allows_traffic);
    let names: Vec<&str> = policies.into_iter().map(name).collect();
    (!names.is_empty() && !is_allowed).then(|| names.join(", "))
}

/// Whether a policy restricts traffic in this direction.
fn applies_to(spec: &Value, direction: Direction) -> bool {
    let types: Vec<&str> = strings(&spec["policyTypes"]).collect();
    match direction {
        Direction::Ingress => types.is_empty() || types.contains(&"Ingress"),
        Direction::Egress if types.is_empty() => items(&spec["egress"]).next().is_some(),
        Direction::Egress => types.contains(&"Egress"),
    }
}

/// Whether a rule's list of peers or ports has a matching entry. An empty list matches everything.
fn is_empty_or_any(list: &Value, matches: impl Fn(&Value) -> bool) -> bool {
    items(list).next().is_none() || items(list).any(matches)
}

fn allows_port(rule: &Value, port: u16, port_name: Option<&str>) -> bool {
    is_empty_or_any(&rule["ports"], |entry| {
        let is_tcp = entry["protocol"].is_null() || entry["protocol"] == "TCP";
        let matches_port = match entry["port"].as_u64() {
            Some(first_port) => (first_port..=entry["endPort"].as_u64().unwrap_or(first_port))
                .contains(&port.into()),
            None => entry["port"].is_null() || entry["port"].as_str() == port_name,
        };
        is_tcp && matches_port
    })
}
