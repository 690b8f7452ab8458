//! Parses the addresses in the agent's config, and detects the Pod IPs.

use super::{Config, Environment, template};
use convene_consul::config::AgentConfig;
use convene_consul::sockets::Listeners;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The settings from which Consul takes the address to advertise, in order of precedence.
const ADDRESS_KEYS: [&str; 2] = ["advertise_addr", "bind_addr"];

/// Which address the agent advertises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advertise {
    /// The address of the per-Pod Service, or else the Pod IP.
    Auto,
    /// The address that follows from the agent's own config. `None` if only Consul can determine
    /// it, as with some go-sockaddr templates, or when it selects among a host's addresses.
    FromAgentConfig(Option<IpAddr>),
}

impl Advertise {
    pub fn configured_ip(self) -> Option<IpAddr> {
        if let Self::FromAgentConfig(ip) = self {
            ip
        } else {
            None
        }
    }
}

impl Config {
    /// Selects the IP family of an agent and its Service: IPv4, unless the Pod is IPv6-only or the
    /// agent listens only on IPv6. A cluster thus keeps its family when Kubernetes becomes
    /// dual-stack.
    pub fn uses_ipv6(&self) -> bool {
        self.listens_only_on_ipv6
            || !self.pod_ips.is_empty() && self.pod_ips.iter().all(IpAddr::is_ipv6)
    }

    /// Whether the agent binds one specific IPv6 address, and so can only gossip over IPv6.
    pub fn listens_only_on_ipv6(&self) -> bool {
        self.listens_only_on_ipv6
    }

    /// Whether the agent is known to accept connections at its Pod IP, and not only on another network.
    pub fn listens_at_pod_ip(&self) -> bool {
        self.listens_at_pod_ip
    }

    /// Whether the effective `bind_addr`, set by the user or by convene, is an IPv6 address.
    pub fn binds_ipv6(&self) -> bool {
        let bind_addr = self.agent.text("bind_addr");
        let bind_addr =
            bind_addr.and_then(|text| text.trim_matches(['[', ']']).parse::<IpAddr>().ok());
        bind_addr.map_or_else(|| self.uses_ipv6(), |ip| ip.is_ipv6())
    }

    /// Keeps Consul's default `bind_addr` on an IPv6 server that has already run with it. Consul
    /// derives the IP family of virtual IPs from this setting, so `::` would change them.
    pub(super) fn preserve_virtual_ip_family(
        &mut self,
        env: &Environment,
        warnings: &mut Vec<String>,
    ) {
        // On IPv6, Consul needs `advertise_addr` to start without `bind_addr`.
        let can_start_without_bind = self.is_server()
            && self.uses_ipv6()
            && self.agent.get("advertise_addr").is_some()
            && self.agent.get("bind_addr").is_none();
        let ran_without_bind =
            env.data_dir.has_raft_log == Some(true) && env.data_dir.had_bind_addr == Some(false);
        if can_start_without_bind && ran_without_bind {
            self.agent.put("bind_addr", "0.0.0.0".into());
            warnings.push(
                "this server keeps its virtual IPs in IPv4, but a server with a new disk would \
                 have them in IPv6: set -bind=0.0.0.0 on all servers"
                    .to_owned(),
            );
        }
    }

    /// Returns this server's addresses: the Pod IPs and any configured address. An address that
    /// only Consul can resolve is included once the agent is listening.
    pub fn own_addresses(&self) -> BTreeSet<IpAddr> {
        let listeners = self
            .has_unresolved_bind_addr
            .then(|| Listeners::find(self.serf_port, &self.data_dir));
        let listening_ip = listeners.and_then(|listeners| listeners.agent_ip);
        listening_ip
            .filter(|ip| !ip.is_unspecified())
            .map_or_else(|| self.pod_ips.clone(), |ip| vec![ip])
            .into_iter()
            .chain(self.dual_stack_ipv6)
            .chain(self.advertise.configured_ip())
            .collect()
    }

    /// Returns the RPC addresses at which peers may list this server, including `advertise`. The
    /// port matters because two servers can share an IP address.
    pub fn own_rpc_addresses(&self, advertise: Option<IpAddr>) -> BTreeSet<SocketAddr> {
        self.own_addresses()
            .into_iter()
            .chain(advertise)
            .map(|ip| SocketAddr::new(ip, self.server_port))
            .collect()
    }
}

/// Returns the configured address: `advertise_addr`, or else `bind_addr`. A Pod IP yields `Auto`,
/// because the per-Pod Service's address is preferable: it survives Pod replacement.
pub(super) fn advertise(
    agent: &AgentConfig,
    pod_ips: &[IpAddr],
    env: &Environment,
    warnings: &mut Vec<String>,
) -> Advertise {
    for key in ADDRESS_KEYS {
        let Some(text) = agent.text(key) else {
            continue;
        };
        let configured_ip = parse_address(text, env);
        if configured_ip.is_some_and(|ip| ip.is_unspecified() || pod_ips.contains(&ip)) {
            continue;
        }
        if configured_ip.is_none() {
            warnings.push(format!(
                "only Consul can evaluate the template in {key}: set -advertise=ADDRESS, so that \
                 convene knows the address too"
            ));
        }
        return Advertise::FromAgentConfig(configured_ip);
    }
    Advertise::Auto
}

/// See [`Config::listens_only_on_ipv6`]. False for a wildcard, which accepts both families, and if
/// the user advertises an IPv4 address, which a proxy may serve.
pub(super) fn listens_only_on_ipv6(agent: &AgentConfig, env: &Environment) -> bool {
    let address = |key| parse_address(agent.text(key)?, env);
    address("bind_addr").is_some_and(|ip| ip.is_ipv6() && !ip.is_unspecified())
        && address("advertise_addr").is_none_or(|ip| ip.is_ipv6())
}

/// Moves the Pod IP that the agent's config names to the front. That one is advertised if there is
/// no per-Pod Service.
pub(super) fn configured_first(
    mut pod_ips: Vec<IpAddr>,
    agent: &AgentConfig,
    env: &Environment,
) -> Vec<IpAddr> {
    let configured = ADDRESS_KEYS
        .into_iter()
        .filter_map(|key| parse_address(agent.text(key)?, env))
        .find(|ip| pod_ips.contains(ip));
    pod_ips.sort_by_key(|ip| Some(*ip) != configured);
    pod_ips
}

/// Returns the host addresses that the agent may use. If `bind_addr` is set, returns only that
/// address, because the host's other addresses may belong to other servers.
pub(super) fn bound_ips(agent: &AgentConfig, env: &Environment) -> Vec<IpAddr> {
    match agent
        .text("bind_addr")
        .and_then(|text| parse_address(text, env))
    {
        Some(ip) if !ip.is_unspecified() => vec![ip],
        _ => env
            .interfaces
            .iter()
            .map(|(_, ip)| *ip)
            .filter(|ip| !ip.is_loopback())
            .collect(),
    }
}

/// Parses an IP address, optionally in brackets, or a go-sockaddr template. Returns the first of
/// several addresses.
pub(super) fn parse_address(text: &str, env: &Environment) -> Option<IpAddr> {
    match text
        .strip_prefix("{{")
        .and_then(|text| text.strip_suffix("}}"))
    {
        Some(template) => template::evaluate(template.trim(), &env.interfaces),
        None => text
            .split_whitespace()
            .next()?
            .trim_matches(['[', ']'])
            .parse()
            .ok(),
    }
}

/// Parses `POD_IPS` or `POD_IP`. An invalid value is only a warning, because Consul does not read
/// these variables.
pub(super) fn pod_ips_from_env(
    env: &Environment,
    warnings: &mut Vec<String>,
) -> Option<Vec<IpAddr>> {
    for name in ["POD_IPS", "POD_IP"] {
        if let Some(text) = env.variable(name) {
            match text
                .split(',')
                .map(|ip| ip.trim().trim_matches(['[', ']']).parse())
                .collect()
            {
                Ok(ips) => return Some(ips),
                Err(_) => warnings.push(format!(
                    "ignoring {name}: it must be one IP address or a comma-separated list"
                )),
            }
        }
    }
    None
}
