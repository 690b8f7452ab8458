//! Tests servers that advertise load balancer addresses. The test cluster has no load balancers, so
//! the test writes the addresses to the Services' status itself.

use serde_json::json;
use std::net::IpAddr;
use support::agent::ListedVoter;
use support::namespace::TestNamespace;

/// Returns an address from a documentation range (RFC 5737, RFC 3849), in the IP family of
/// `inside`. On each node, kube-proxy forwards it to the server.
fn load_balancer_ip(inside: IpAddr, number: usize) -> IpAddr {
    let network = match inside {
        IpAddr::V4(_) => "198.51.100.",
        IpAddr::V6(_) => "2001:db8:100::",
    };
    format!("{network}{}", 10 + number).parse().unwrap()
}

/// Writes the load balancers' addresses into the servers' Services, as a cloud provider's
/// controller does.
fn report_addresses(servers: &TestNamespace, inside: IpAddr) {
    for number in 0..3 {
        let status =
            json!({"status": {"loadBalancer": {"ingress": [{"ip": load_balancer_ip(inside, number)}]}}})
                .to_string();
        let service = format!("consul-server-{number}");
        let patch = [
            "patch",
            "service",
            &service,
            "--subresource=status",
            "--type=merge",
            "-p",
            &status,
        ];
        servers.try_kubectl(&patch).unwrap();
    }
}

fn ips(voters: &[ListedVoter]) -> Vec<IpAddr> {
    voters.iter().map(|voter| voter.ip).collect()
}

#[test]
fn servers_switch_to_load_balancer_addresses() {
    let (mut servers, inside) = TestNamespace::with_running_cluster(&[]);
    servers.components = &["external"];
    servers.apply("server", json!([]));
    // The load balancers have no addresses yet, so the servers keep their old addresses.
    assert_eq!(servers.wait_for_cluster(3), inside);
    report_addresses(&servers, inside[0].ip);
    let (writes, outside) = servers.disturb(3, || servers.restart());
    writes.assert_steady();
    assert_eq!(
        ips(&outside),
        (0..3)
            .map(|number| load_balancer_ip(inside[0].ip, number))
            .collect::<Vec<_>>()
    );
    // Without the announcement, the switch succeeds only if each Pod returns slowly enough for the
    // peers to suspect it.
    for voter in outside {
        let log = servers.kubectl(&format!("logs {} -c consul", voter.name));
        assert!(log.contains("OldAddressLeft"), "{}", voter.name);
    }
}
