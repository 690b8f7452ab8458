//! Decides which objects accompany the StatefulSet.

use super::account::refuse_if_shared;
use super::failover::FastFailover;
use crate::objects::{ObjectBuilder, is_generated, shared_name};
use crate::ports::service_ports;
use crate::read::Servers;
use crate::read::config::possible_configs;
use crate::read::rbac::{custom_role, generated_namesake, generated_replicas, grants_pod_list};
use crate::values::{is_same_object, is_superset, name};
use convene_kubernetes::pod::{POD_NAME_LABEL, REACHABLE};
use convene_pod::DataVolumes;
use convene_pod::discovery::pod_labels;
use convene_report::{Failure, Reason};
use serde_json::{Value, json};

pub(super) fn builder<'a>(servers: &Servers<'a>, account: &'a str) -> ObjectBuilder<'a> {
    let pods: Vec<String> = servers
        .pod_names()
        .take(generated_replicas(servers))
        .collect();
    ObjectBuilder {
        stateful_set: name(servers.set),
        namespace: servers.set["metadata"].get("namespace"),
        selector: servers.selector(),
        claims: claims(servers, &pods),
        pods,
        account,
        lists_pods: grants_pod_list(servers),
        reads_any_stateful_set: generated_namesake(servers).is_some(),
        ports: service_ports(&possible_configs(&servers.agent)),
    }
}

/// Returns the objects that convene needs, including any that an earlier run has already added
/// to the manifest.
pub(super) fn objects(
    servers: &Servers,
    builder: &ObjectBuilder,
    failover: FastFailover,
    has_services: bool,
) -> Result<Vec<Value>, Failure> {
    let mut objects = Vec::new();
    if builder.account == shared_name(builder.stateful_set) {
        objects.push(builder.service_account());
    }
    if custom_role(servers).is_none() {
        objects.extend(builder.access());
    }
    if failover == FastFailover::On {
        objects.extend(builder.failover_access());
    }
    if objects.iter().any(|object| object["kind"] == "RoleBinding") {
        refuse_if_shared(servers, builder.account)?;
    }
    if has_services {
        objects.extend(builder.services());
    }
    if needs_disruption_budget(servers) {
        objects.push(builder.disruption_budget());
    }
    for object in &mut objects {
        if let Some(selector) = working_selector(servers, object) {
            object["spec"]["selector"] = selector.clone();
        }
    }
    // A Service that does not select on `REACHABLE` is the user's own and must not be modified,
    // so fail if it has the name of a per-Pod Service.
    let conflict = servers.manifest.iter().find(|object| {
        object["kind"] == "Service"
            && object["spec"]["selector"][REACHABLE].is_null()
            && objects
                .iter()
                .any(|companion| is_same_object(object, companion))
    });
    match conflict {
        Some(service) => Err(servers.rejection(
            Reason::ServiceExists,
            &format!(
                "the Service {} is named after a server's Pod, and `inject` does not take \
                 over your own per-Pod Services. Keep them, since the servers may advertise \
                 their addresses, and add convene manually: \
                 docs/reference/inject.md#wire-it-by-hand. If it lacks the server RPC port, \
                 rename it instead",
                name(service)
            ),
        )),
        None => Ok(objects),
    }
}

/// Returns the selector of the input's version of a Service or budget, if the Pod template matches
/// it. It must stay: Kubernetes rejects an edit of the StatefulSet's selector, but would accept it
/// in these objects, which would then select none of the running Pods.
fn working_selector<'a>(servers: &'a Servers, object: &Value) -> Option<&'a Value> {
    let kind = object["kind"].as_str()?;
    let selector = &servers.sibling(kind, name(object))?["spec"]["selector"];
    let is_working = if kind == "Service" {
        let mut labels = pod_labels(&servers.objects.spec);
        labels.insert(POD_NAME_LABEL.to_owned(), name(object).to_owned());
        labels.insert(REACHABLE.to_owned(), "true".to_owned());
        selector[POD_NAME_LABEL].is_string() && is_superset(&json!(labels), selector)
    } else {
        servers.has_pod_matching(selector)
    };
    is_working.then_some(selector)
}

fn needs_disruption_budget(servers: &Servers) -> bool {
    match servers.own_budget() {
        // Never add a second budget, since a Pod that matches two cannot be evicted.
        Some(budget) => is_generated(budget) && name(budget) == shared_name(name(servers.set)),
        // With one server, a budget protects nothing, and blocks the drain if that server crashes.
        None => servers.set["spec"]["replicas"] != 1,
    }
}

/// Returns the names of the PVCs that the agents in these Pods mount.
fn claims(servers: &Servers, pods: &[String]) -> Vec<String> {
    let mut volumes = DataVolumes::of(&servers.agent, &servers.objects.spec).claims;
    // List them in the order of the claim templates, so that a rerun doesn't change the Role.
    let templates = servers.claim_templates();
    volumes.sort_by_key(|claim| {
        let index = templates.iter().position(|it| *it == claim.mount.name);
        index.unwrap_or(usize::MAX)
    });
    volumes.dedup_by_key(|claim| &claim.mount.name);
    let mut claims: Vec<String> = volumes
        .iter()
        .flat_map(|volume| pods.iter().filter_map(|pod| volume.claim_name(pod)))
        .collect();
    claims.dedup();
    claims
}
