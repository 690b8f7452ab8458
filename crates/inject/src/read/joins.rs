//! Finds the Services through which servers outside a StatefulSet join it.

use super::Servers;
use crate::typed::{ConfigMaps, TypedObjects, typed, workload_has_sign_of_consul};
use crate::values::name;
use convene_pod::Agent;
use convene_pod::discovery::{hosts, is_headless, service_labels};
use serde_json::Value;

/// Where the servers of one workload look for their peers.
pub struct ServerJoins<'a> {
    workload: &'a Value,
    sources: Vec<String>,
    expect: Option<usize>,
}

impl<'a> ServerJoins<'a> {
    /// Reads every workload of servers in a manifest.
    pub fn all(manifest: &'a [Value], config_maps: &ConfigMaps) -> Vec<Self> {
        manifest
            .iter()
            .filter(|object| workload_has_sign_of_consul(object))
            .filter_map(|workload| {
                let objects = TypedObjects::read(workload, config_maps);
                let agent = Servers::find(workload, manifest, &objects).ok()??.agent;
                let mut sources = agent.convene().discover;
                sources.extend(agent.config.joins().into_iter().map(str::to_owned));
                Some(Self {
                    workload,
                    sources,
                    expect: expected_servers(&agent),
                })
            })
            .collect()
    }

    /// Whether these servers join this Service of the StatefulSet `set`, or a Pod behind it.
    fn joins_through(&self, service: &Value, set: &Value) -> bool {
        let own_namespace = self.workload["metadata"]["namespace"].as_str();
        let service_namespace = service["metadata"]["namespace"].as_str();
        self.sources.iter().flat_map(|it| hosts(it)).any(|host| {
            let mut labels = service_labels(host, name(set));
            let is_same_name = labels.next() == Some(name(service));
            let namespace = labels.next().or(own_namespace);
            let may_be_same_namespace = namespace
                .filter(|namespace| !namespace.contains('$'))
                .zip(service_namespace)
                .is_none_or(|(one, other)| one == other);
            // A name such as `consul.example.com` is outside the cluster.
            let may_be_in_cluster = labels
                .next()
                .is_none_or(|it| ["svc", ""].contains(&it) || it.contains('$'));
            is_same_name && may_be_same_namespace && may_be_in_cluster
        })
    }
}

/// Returns the headless Services through which other servers join these, if these are too few to
/// form a cluster alone.
pub fn services_that_peers_need(servers: &Servers, all: &[ServerJoins]) -> Vec<String> {
    let own_expect = expected_servers(&servers.agent);
    let peers: Vec<&ServerJoins> = all
        .iter()
        .filter(|other| !std::ptr::eq(other.workload, servers.set))
        .filter(|other| own_expect.or(other.expect) > Some(servers.replicas()))
        .collect();
    servers
        .siblings("Service")
        .filter(|service| {
            peers
                .iter()
                .any(|peer| peer.joins_through(service, servers.set))
        })
        .filter(|service| is_headless(&typed(service)) && servers.is_behind(service))
        .map(|service| name(service).to_owned())
        .collect()
}

/// The number of servers that a new cluster needs.
fn expected_servers(agent: &Agent) -> Option<usize> {
    let expect = agent.convene().expect.map(i64::from);
    let expect = expect.or(agent.config.number("bootstrap_expect"))?;
    usize::try_from(expect).ok().filter(|count| *count > 0)
}
