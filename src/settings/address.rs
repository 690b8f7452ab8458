//! Reads the addresses in the agent's configuration, and finds those of this Pod.

use super::{Config, Role};
use crate::volume::{DataDir, RENDERED_CONFIG};
use convene_consul::agent_config::AgentConfig;
use convene_consul::sockets::Listeners;
use convene_consul::variable;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;

/// Which address the agent advertises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advertise {
    /// The address of the Service with the Pod's name, else the Pod's address.
    Auto,
    /// The address in the agent's own configuration. `None` if Consul itself must find it, for
    /// example by a go-sockaddr template.
    Given(Option<IpAddr>),
}

impl Advertise {
    pub fn given(self) -> Option<IpAddr> {
        if let Self::Given(ip) = self { ip } else { None }
    }
}

impl Config {
    /// The one rule for the IP family of an agent and of its Service: IPv4, unless the Pod has only
    /// IPv6. So a cluster keeps its family when Kubernetes gets a second one.
    pub fn uses_ipv6(&self) -> bool {
        !self.pod_ips.is_empty() && self.pod_ips.iter().all(IpAddr::is_ipv6)
    }

    /// Whether the agent's `bind_addr` is an IPv6 address, by the user's setting or by convene's.
    pub fn binds_ipv6(&self) -> bool {
        let given = self.agent.text("bind_addr");
        let given = given.and_then(|text| text.trim_matches(['[', ']']).parse::<IpAddr>().ok());
        given.map_or_else(|| self.uses_ipv6(), |ip| ip.is_ipv6())
    }

    /// Keeps Consul's default for `bind_addr` on a server with IPv6 that has run with that default.
    /// Consul gives virtual IPs the family of this setting, so `::` would change them.
    pub(super) fn keep_family_of_virtual_ips(&mut self) {
        // With neither setting, Consul itself does not start with IPv6.
        let needs_no_bind = self.role == Role::Server
            && self.uses_ipv6()
            && self.agent.get("advertise_addr").is_some()
            && self.agent.get("bind_addr").is_none();
        if needs_no_bind && ran_without_bind(&self.data_dir) == Some(true) {
            self.agent.put("bind_addr", "0.0.0.0".into());
            self.warnings.push(
                "this server keeps its virtual IPs in IPv4, but a server with a new disk would \
                 have them in IPv6: set -bind=0.0.0.0 on all servers"
                    .to_owned(),
            );
        }
    }

    /// This server's own addresses: those of its Pod, and the address that the user set. If only
    /// Consul can tell the agent's address, it is known once the agent runs.
    pub fn own_addresses(&self) -> BTreeSet<IpAddr> {
        let bound = self.agent.text("bind_addr");
        let is_unclear = bound.is_some_and(|bound| address(bound).is_none());
        let found = is_unclear.then(|| Listeners::find(self.serf_port, &self.data_dir));
        let found = found.and_then(|found| found.own);
        found
            .filter(|ip| !ip.is_unspecified())
            .map_or_else(|| self.pod_ips.clone(), |ip| vec![ip])
            .into_iter()
            .chain(self.second_ip)
            .chain(self.advertise.given())
            .collect()
    }

    /// The addresses and ports at which other servers may list this server. `advertise` is the
    /// address that this server advertises. The port matters, since two servers can share an
    /// address and use different ports.
    pub fn own_server_ports(&self, advertise: Option<IpAddr>) -> BTreeSet<SocketAddr> {
        self.own_addresses()
            .into_iter()
            .chain(advertise)
            .map(|ip| SocketAddr::new(ip, self.server_port))
            .collect()
    }
}

/// Whether a volume has data, and convene did not set `bind_addr` at its last start.
fn ran_without_bind(data_dir: &Path) -> Option<bool> {
    let data = DataDir::open(data_dir).ok()?;
    let rendered = data.read(RENDERED_CONFIG).ok()?.unwrap_or_default();
    Some(data.has_raft_data().ok()? && !rendered.contains("\"bind_addr\""))
}

/// Returns the address that the user set: `advertise_addr`, else `bind_addr`. If that is the Pod's
/// address, returns `Auto`, since the address of a Service is better: it stays when the Pod is
/// replaced.
pub(super) fn advertise(
    agent: &AgentConfig,
    pod_ips: &[IpAddr],
    warnings: &mut Vec<String>,
) -> Advertise {
    for key in ["advertise_addr", "bind_addr"] {
        let Some(text) = agent.text(key) else {
            continue;
        };
        let given = address(text);
        if given.is_some_and(|ip| ip.is_unspecified() || pod_ips.contains(&ip)) {
            continue;
        }
        if given.is_none() {
            warnings.push(format!(
                "only Consul can evaluate the template in {key}: set -advertise=ADDRESS, so that \
                 convene knows the address too"
            ));
        }
        return Advertise::Given(given);
    }
    Advertise::Auto
}

/// The addresses of this host that the agent may use. With `bind_addr`, another server may use
/// another one.
pub(super) fn bound_ips(agent: &AgentConfig) -> Vec<IpAddr> {
    let bound = agent.text("bind_addr").and_then(address);
    let bound = bound.filter(|ip| !ip.is_unspecified());
    bound.map_or_else(host_ips, |ip| vec![ip])
}

/// Parses an IP address, optionally in brackets, or a go-sockaddr template. Returns the first of
/// several addresses.
pub(super) fn address(text: &str) -> Option<IpAddr> {
    match text
        .strip_prefix("{{")
        .and_then(|text| text.strip_suffix("}}"))
    {
        Some(template) => evaluate(template.trim(), &interfaces()),
        None => text
            .split_whitespace()
            .next()?
            .trim_matches(['[', ']'])
            .parse()
            .ok(),
    }
}

/// Evaluates a go-sockaddr template for these interfaces. `None` if only Consul can tell the
/// result.
///
/// This is needed before the agent runs, when nobody can ask it yet. A template in `bind_addr`
/// mostly results in the Pod's own address, and the server must then advertise its Service instead.
fn evaluate(template: &str, interfaces: &[(String, IpAddr)]) -> Option<IpAddr> {
    if let Some(name) = template.strip_prefix("GetInterfaceIP") {
        let name = name.trim().trim_matches(['"', '`']);
        return interfaces
            .iter()
            .find(|(interface, _)| interface == name)
            .map(|(_, ip)| *ip);
    }
    // Most Pods have only one IPv4 address besides loopback. Every template that does not ask for
    // loopback then results in that address.
    let mut others = interfaces
        .iter()
        .map(|(_, ip)| *ip)
        .filter(|ip| ip.is_ipv4() && !ip.is_loopback());
    others
        .next()
        .filter(|_| others.next().is_none() && !template.contains("loopback"))
}

pub(super) fn interfaces() -> Vec<(String, IpAddr)> {
    let found = nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(|found| {
            let address = found.address?;
            let v4 = address
                .as_sockaddr_in()
                .map(|address| IpAddr::V4(address.ip()));
            let ip = v4.or_else(|| {
                address
                    .as_sockaddr_in6()
                    .map(|address| IpAddr::V6(address.ip()))
            })?;
            Some((found.interface_name, ip))
        });
    found.collect()
}

/// The addresses in `POD_IPS` or `POD_IP`. A wrong value is only a warning, since Consul itself
/// does not read these variables.
pub(super) fn pod_ips(warnings: &mut Vec<String>) -> Option<Vec<IpAddr>> {
    for name in ["POD_IPS", "POD_IP"] {
        if let Some(text) = variable(name) {
            match text
                .split(',')
                .map(|ip| ip.trim().trim_matches(['[', ']']).parse())
                .collect()
            {
                Ok(ips) => return Some(ips),
                Err(_) => warnings.push(format!(
                    "ignoring {name}: it must be one IP address, or several with commas between \
                     them"
                )),
            }
        }
    }
    None
}

/// All addresses of this host, except loopback.
pub(super) fn host_ips() -> Vec<IpAddr> {
    interfaces()
        .into_iter()
        .map(|(_, ip)| ip)
        .filter(|ip| !ip.is_loopback())
        .collect()
}

/// The addresses from which this host connects to others, IPv4 first. A link-local one does not
/// count: on Amazon's EKS with IPv6, a Pod has one only to reach the Internet.
pub(super) fn route_ips() -> Vec<IpAddr> {
    // Connecting a UDP socket sends nothing. The targets are reserved for documentation (RFC 5737,
    // RFC 3849).
    let route = |(from, to): (&str, &str)| {
        let socket = UdpSocket::bind(from).ok()?;
        socket.connect(to).ok()?;
        socket.local_addr().ok().map(|address| address.ip())
    };
    [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")]
        .into_iter()
        .filter_map(route)
        .filter(|ip| match ip {
            IpAddr::V4(ip) => !ip.is_link_local(),
            IpAddr::V6(ip) => !ip.is_unicast_link_local(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_evaluated_where_its_result_is_clear() {
        let on = |names: &[(&str, &str)], template: &str| {
            let interfaces: Vec<_> = names
                .iter()
                .map(|(name, ip)| ((*name).to_owned(), ip.parse().unwrap()))
                .collect();
            evaluate(template, &interfaces).map(|ip| ip.to_string())
        };
        let pod = [
            ("lo", "127.0.0.1"),
            ("eth0", "10.0.0.1"),
            ("eth0", "fe80::1"),
        ];
        let two = [
            ("lo", "127.0.0.1"),
            ("eth0", "10.0.0.1"),
            ("net1", "192.168.0.1"),
        ];
        for (interfaces, template, expected) in [
            (&pod, "GetPrivateIP", Some("10.0.0.1")),
            (
                &pod,
                "GetAllInterfaces | include \"flags\" \"loopback\" | attr \"address\"",
                None,
            ),
            (&two, "GetPrivateIP", None),
            (&two, "GetInterfaceIP \"net1\"", Some("192.168.0.1")),
            (&two, "GetInterfaceIP `lo`", Some("127.0.0.1")),
            (&two, "GetInterfaceIP \"eth7\"", None),
        ] {
            assert_eq!(on(interfaces, template).as_deref(), expected, "{template}");
        }
    }
}
