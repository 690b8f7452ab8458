//! Finds Raft peers that belong to another cluster. Consul rejoins the addresses that it remembers,
//! so two clusters can merge when Pod IPs are reused.

use super::check::Finding;
use convene_cluster::model::View;
use convene_cluster::model::other_pods::{agent_of, has_consul_container};
use convene_consul::config::source::Source;
use convene_kubernetes::pod::{addresses, has_terminated};
use convene_pod::Agent;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

/// Finds Raft peers that are Pods of another cluster. A cluster can legitimately span several
/// StatefulSets or VMs, so this reports only Pods in another namespace, and only if neither
/// manifest discovers servers outside its own namespace.
pub fn foreign_servers(view: &View) -> Option<Finding> {
    let objects = &view.objects;
    let service = objects.stateful_set().service_name.as_deref();
    if !stays_in_namespace(&objects.agent(), &view.kubectl.namespace, service) {
        return None;
    }
    let mut details = Vec::new();
    for address in view.external_peers() {
        // With `hostNetwork`, several Pods have the node's address. So consider only Pods that run
        // Consul, and require a unique match.
        let pods: Vec<_> = (objects.all_pods.items_or_empty().iter())
            .filter(|pod| !has_terminated(pod) && addresses(pod).contains(&address))
            .filter(|pod| has_consul_container(pod))
            .collect();
        if let [pod] = pods.as_slice()
            && is_foreign(view, pod)
        {
            let (name, namespace) = (pod.name_any(), pod.namespace().unwrap_or_default());
            details.push(format!(
                "the Raft peer {address} is the Pod {name} in namespace {namespace}"
            ));
        }
    }
    if details.is_empty() {
        return None;
    }
    let fix = "first back up the data of each server. Then separate the clusters, and give each \
               its own gossip key or datacenter name: docs/recovery.md#two-clusters-have-merged\n\
               to run them as one cluster on purpose, add the other namespace to retry_join or \
               --discover";
    Some(Finding::for_stateful_set(view, details.join("\n"), fix))
}

/// Whether a Pod runs in another namespace, and looks for servers only in that namespace.
fn is_foreign(view: &View, pod: &Pod) -> bool {
    let namespace = pod.namespace().unwrap_or_default();
    namespace != view.kubectl.namespace
        && agent_of(pod).is_some_and(|agent| {
            stays_in_namespace(&agent, &namespace, agent.pod.subdomain.as_deref())
        })
}

/// Whether a manifest is known to look for servers only in its own namespace. `service` is the
/// headless Service of its Pods.
fn stays_in_namespace(agent: &Agent, namespace: &str, service: Option<&str>) -> bool {
    let sources = agent.sources();
    !sources.is_empty()
        && sources
            .iter()
            .all(|source| is_local(source, namespace, service))
}

/// Whether a discovery source is known to find only servers in `namespace`.
fn is_local(source: &str, namespace: &str, service: Option<&str>) -> bool {
    // An environment variable or a cloud auto-join provider can resolve to anything.
    if source.contains('$') || source.contains("provider=") {
        return false;
    }
    let parsed = source.parse().ok();
    match parsed.or_else(|| Source::from_retry_join(source)) {
        Some(Source::StatefulSet) => true,
        Some(Source::Pods(selector)) => selector.namespace.is_none_or(|name| name == namespace),
        Some(Source::Srv(name)) => is_local_name(&name, namespace, service),
        Some(Source::Hosts(hosts)) => hosts
            .iter()
            .all(|host| is_local_name(&host.name, namespace, service)),
        None => false,
    }
}

/// Whether a DNS name resolves within `namespace`: it is a single label, or is qualified with that
/// namespace or with the headless `service`.
fn is_local_name(name: &str, namespace: &str, service: Option<&str>) -> bool {
    if let Some((prefix, _)) = name.split_once(".svc") {
        return prefix.rsplit('.').next() == Some(namespace);
    }
    match name.rsplit_once('.') {
        Some((_, last_label)) => last_label == namespace || Some(last_label) == service,
        // A name without a dot is local, unless it is an IPv6 address.
        None => !name.contains(':'),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[(
        "ForeignServers",
        |view| add_remote_peers(view, "statefulset", "-retry-join=consul"),
        // The other namespace's servers join this cluster on purpose.
        |view| add_remote_peers(view, "statefulset", "-retry-join=consul.default.svc"),
    )];

    /// Adds three Pods in the namespace `other` as Raft peers. `discover` is this cluster's
    /// `--discover` value, and `flag` is passed to the other servers.
    fn add_remote_peers(view: &mut View, discover: &str, flag: &str) {
        add_env_var(view, "CONVENE_DISCOVER", discover);
        for number in 10..13 {
            agents(view).for_each(|agent| agent.peers.push(address(number)));
            let container = json!({"name": "consul", "args": ["consul", "agent", flag]});
            known(&mut view.objects.all_pods).push(typed(json!({
                "metadata": {"name": format!("consul-{number}"), "namespace": "other"},
                "spec": {"containers": [container], "subdomain": "consul"},
                "status": {"podIPs": [{"ip": address(number).ip()}]},
            })));
        }
    }

    #[test]
    fn raft_peers_are_foreign_only_if_no_manifest_discovers_them() {
        for (discover, flag, is_foreign) in [
            ("dns:consul", "--discover=dns:consul", true),
            ("k8s:app=consul", "-retry-join=consul-0.consul", true),
            ("statefulset", "-retry-join=consul.other.svc:8301", true),
            ("dns:consul.other", "-retry-join=consul", false),
            ("dns:consul", "-retry-join=consul-0.consul.default", false),
            ("dns:consul", "-retry-join=10.0.0.1", false),
            ("dns:consul", "-retry-join=consul.example.org", false),
            ("dns:consul", "-retry-join=$JOIN", false),
            ("dns:consul", "-retry-join=provider=k8s", false),
            ("dns:consul", "-config-dir=/config", false),
        ] {
            let mut view = example_cluster(3);
            add_remote_peers(&mut view, discover, flag);
            let is_reported = reported_checks(&view).contains(&"ForeignServers");
            assert_eq!(is_reported, is_foreign, "{discover} {flag}");
            assert_eq!(show::status_json(&view, &examine(&view))["raft_peers"], 6);
            assert!(convene_cluster::status::summary(&view).contains("3 of 6"));
        }
        let mut view = example_cluster(3);
        add_remote_peers(&mut view, "statefulset", "-retry-join=consul");
        for pod in known(&mut view.objects.all_pods) {
            pod.metadata.namespace = Some("default".to_owned());
        }
        assert_eq!(reported_checks(&view), [""; 0], "a second StatefulSet");
        known(&mut view.objects.all_pods).clear();
        assert_eq!(reported_checks(&view), [""; 0], "servers on VMs");
    }
}
