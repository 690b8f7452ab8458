//! Warns about the setups that per-Pod Services harm, if the servers get them anyway.

use super::services::drop_guide;
use crate::options::Options;
use crate::read::Servers;
use crate::read::address::advertises_node_ip;
use crate::read::config::{WanJoin, possible_configs, uses_cloud_auto_join, wan_join};
use crate::typed::typed;
use crate::values::{items, name};
use convene_consul::config::{AgentConfig, ports};
use convene_kubernetes::pod::REACHABLE;
use convene_pod::Form;
use convene_pod::checks::cpu_limit;
use convene_pod::discovery::target_port;
use convene_pod::read_limit::{Obstacle, READ_LIMIT_VAR, is_declined};

/// The ports whose users learn the servers' advertised addresses, and then connect to those.
const DISCOVERY_PORTS: [(&str, u16); 4] = [
    ports::SERVER,
    ports::SERF_LAN,
    ports::GRPC,
    ("ports.grpc_tls", 8503),
];

/// Returns nothing for Services that the input already has, unless the flag requests them.
pub(super) fn warnings(
    servers: &Servers,
    options: &Options,
    form: Form,
    has_services: bool,
) -> Vec<String> {
    let is_requested = options.pod_services == Some(true);
    let is_new = has_services && servers.existing_per_pod_service().is_none();
    if !is_requested && !is_new {
        return Vec::new();
    }
    let configs = possible_configs(&servers.agent);
    let mut harms = Vec::from_iter(federation(servers));
    if has_services {
        harms.extend(outside_agents(servers, &configs));
        harms.extend(peering(&configs));
        harms.extend(node_address(servers));
        harms.extend(throttled_servers(servers));
        harms.extend(controllers_without_read_limit(servers, form, &configs));
    }
    let guide = drop_guide(servers);
    let with_fix = |harm| {
        format!(
            "{harm}, pass --pod-services=false. Servers that already have the Services must drop \
             them first: {guide}"
        )
    };
    harms.into_iter().map(with_fix).collect()
}

fn outside_agents(servers: &Servers, configs: &[AgentConfig]) -> Option<String> {
    let cause = match exposed_port(servers, configs) {
        Some((service, port)) => format!("the Service {service} exposes port {port}"),
        None if uses_cloud_auto_join(servers) => "retry_join uses cloud auto-join".to_owned(),
        None => return None,
    };
    Some(format!(
        "{cause}, but agents and dataplanes outside this Kubernetes cluster cannot reach the \
         ClusterIPs that the servers advertise: if you have any"
    ))
}

/// Returns a Service that exposes one of [`DISCOVERY_PORTS`] outside the Kubernetes cluster, and
/// that port. A per-Pod Service does not count, since a server advertises its load balancer.
fn exposed_port<'a>(servers: &Servers<'a>, configs: &[AgentConfig]) -> Option<(&'a str, u16)> {
    let is_discovery_port = |port: &u16| {
        DISCOVERY_PORTS.iter().any(|(key, default)| {
            port == default || configs.iter().any(|it| it.port(key) == Some(*port))
        })
    };
    servers.siblings("Service").find_map(|service| {
        let spec = &service["spec"];
        let is_external = spec["type"] == "LoadBalancer" || spec["type"] == "NodePort";
        if !is_external || !spec["selector"][REACHABLE].is_null() || !servers.is_behind(service) {
            return None;
        }
        let port = items(&spec["ports"])
            .filter_map(|port| target_port(servers.agent.container, &typed(port)))
            .find(is_discovery_port)?;
        Some((name(service), port))
    })
}

/// Consul enables peering by default, so only the explicit setting shows that it is used.
fn peering(configs: &[AgentConfig]) -> Option<String> {
    let is_enabled = |config: &AgentConfig| config.boolean("peering.enabled") == Some(true);
    configs.iter().any(is_enabled).then(|| {
        "peering.enabled is set, but a peered cluster cannot reach the ClusterIPs in a peering \
         token: unless it peers through mesh gateways"
            .to_owned()
    })
}

/// HashiCorp's chart can only join the WAN through `server.extraConfig`, which its script copies.
/// Elsewhere, `--pod-services=true` is how the user denies such a guess.
fn federation(servers: &Servers) -> Option<String> {
    let joins_wan = servers.is_hashicorps_chart() && wan_join(&servers.agent) != WanJoin::No;
    joins_wan.then(|| {
        "retry_join_wan is set, but other datacenters cannot reach a ClusterIP: unless you set \
         advertise_addr_wan"
            .to_owned()
    })
}

fn node_address(servers: &Servers) -> Option<String> {
    advertises_node_ip(&servers.agent).then(|| {
        "the servers advertise their node's IP, so they don't use the per-Pod Services, and still \
         leave the cluster at every restart: to omit the Services"
            .to_owned()
    })
}

/// kube-proxy sends a Service's UDP flows to the old Pod until the new one is Ready
/// (kubernetes/kubernetes#139628), so a starting server's gossip depends on TCP probes. Under the
/// default CPU limit of HashiCorp's chart those time out, and the server marks its leader as failed.
fn throttled_servers(servers: &Servers) -> Option<String> {
    cpu_limit(servers.agent.container, servers.replicas())?;
    servers.is_hashicorps_chart().then(|| {
        "with per-Pod Services and a CPU limit below one core, a restarted server can fail \
         requests for several seconds: unless you raise server.resources.limits.cpu to 1"
            .to_owned()
    })
}

/// The controllers of HashiCorp's chart connect through its headless Service, which includes a
/// server that has not caught up.
fn controllers_without_read_limit(
    servers: &Servers,
    form: Form,
    configs: &[AgentConfig],
) -> Option<String> {
    let agent = &servers.agent;
    if !servers.is_hashicorps_chart() || servers.is_single_server() {
        return None;
    }
    let cause = if is_declined(agent) {
        &format!("{READ_LIMIT_VAR} is false")
    } else if let Some(obstacle) = Obstacle::in_manifest(agent, form) {
        obstacle.cause()
    } else if configs.iter().any(AgentConfig::has_event_watch) {
        Obstacle::EventWatch.cause()
    } else {
        return None;
    };
    Some(format!(
        "the chart's controllers can get wrong answers from a restarted server, which cannot \
         refuse reads because {cause}: unless you change that"
    ))
}
