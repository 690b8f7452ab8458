//! Evaluates the go-sockaddr templates whose result is certain without a template engine.

use std::net::{IpAddr, Ipv4Addr};

/// Evaluates a go-sockaddr template against `interfaces`. `None` if only Consul can evaluate it.
///
/// convene needs the result before the agent starts, so it cannot query the agent. A `bind_addr`
/// template usually yields the Pod IP, and convene must recognize that to advertise the per-Pod
/// Service instead.
pub(super) fn evaluate(template: &str, interfaces: &[(String, IpAddr)]) -> Option<IpAddr> {
    if let Some(name) = template.strip_prefix("GetInterfaceIP") {
        let name = name.trim().trim_matches(['"', '`']);
        return interfaces
            .iter()
            .find(|(interface, ip)| interface == name && !is_link_local(*ip))
            .map(|(_, ip)| *ip);
    }
    // Most Pods have a single non-loopback IPv4 address, which a template must yield unless it
    // selects loopback or IPv6.
    let addresses = (interfaces.iter())
        .map(|(_, ip)| *ip)
        .filter(|ip| !ip.is_loopback());
    let (ipv4, ipv6): (Vec<_>, Vec<_>) = addresses.partition(IpAddr::is_ipv4);
    let [IpAddr::V4(only)] = ipv4[..] else {
        return None;
    };
    // An IPv6 Pod on EKS has such an address for its egress, which most templates pass over.
    if only.is_link_local() {
        return None;
    }
    let is_dual_stack = ipv6.into_iter().any(|ip| !is_link_local(ip));
    if template.contains("loopback") || is_dual_stack && may_select_ipv6(template, only) {
        return None;
    }
    Some(only.into())
}

pub(super) fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// Whether a template may pass over `ipv4`, which go-sockaddr otherwise lists first.
fn may_select_ipv6(template: &str, ipv4: Ipv4Addr) -> bool {
    let text = template.to_lowercase().replace([' ', '"', '`'], "");
    if text.contains("includetypeipv4") || text.contains("excludetypeipv6") {
        return false;
    }
    let other_source = if is_private(ipv4) {
        "getpublic"
    } else {
        "getprivate"
    };
    let selectors = [
        other_source,
        "includetypeipv6",
        "excludetypeipv4",
        "includerfc4193",
        "excluderfc1918",
        "offset",
        "-type",
    ];
    let includes_ipv6_network = |step: &str| step.starts_with("include") && step.contains(':');
    selectors.iter().any(|it| text.contains(it)) || text.split('|').any(includes_ipv6_network)
}

/// Whether an address is in RFC 6890, which is what go-sockaddr calls private.
fn is_private(ip: Ipv4Addr) -> bool {
    ip.is_private()
        || ip.is_documentation()
        || matches!(
            ip.octets(),
            [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18..=19, ..] | [240..=255, ..]
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_evaluated_only_if_unambiguous() {
        let evaluate_on = |names_and_ips: &[(&str, &str)], template: &str| {
            let interfaces: Vec<_> = names_and_ips
                .iter()
                .map(|(name, ip)| ((*name).to_owned(), ip.parse().unwrap()))
                .collect();
            evaluate(template, &interfaces).map(|ip| ip.to_string())
        };
        let one_network = [
            ("lo", "127.0.0.1"),
            ("eth0", "10.0.0.1"),
            ("eth0", "fe80::1"),
        ];
        let two_networks = [
            ("lo", "127.0.0.1"),
            ("eth0", "10.0.0.1"),
            ("net1", "192.168.0.1"),
        ];
        let eks = [
            ("v4if0", "169.254.172.2"),
            ("eth0", "fe80::1"),
            ("eth0", "fd00::2"),
        ];
        for (interfaces, template, expected) in [
            (&eks, "GetAllInterfaces | attr \"address\"", None),
            (&eks, "GetInterfaceIP \"eth0\"", Some("fd00::2")),
            (&one_network, "GetPrivateIP", Some("10.0.0.1")),
            (
                &one_network,
                "GetAllInterfaces | include \"flags\" \"loopback\" | attr \"address\"",
                None,
            ),
            (&two_networks, "GetPrivateIP", None),
            (
                &two_networks,
                "GetInterfaceIP \"net1\"",
                Some("192.168.0.1"),
            ),
            (&two_networks, "GetInterfaceIP `lo`", Some("127.0.0.1")),
            (&two_networks, "GetInterfaceIP \"eth7\"", None),
        ] {
            assert_eq!(
                evaluate_on(interfaces, template).as_deref(),
                expected,
                "{template}"
            );
        }
    }
}
