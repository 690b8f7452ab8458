//! Tests that each manifest mistake gets its diagnosis, and that a correct manifest gets none.

use super::*;
use crate::settings::args::StartArgs;
use crate::settings::tests::config_in_pod;
use convene_consul::RaftPeer;
use convene_rules::discovery::PeerView;
use std::net::{IpAddr, TcpListener};

/// Returns the config of the first Pod of a StatefulSet, with three servers and this discovery
/// source.
fn config(source: &str) -> Config {
    config_with(source, "-server -bootstrap-expect=3")
}

fn config_with(source: &str, flags: &str) -> Config {
    let mut args = StartArgs::default();
    args.discovery.discover.push(source.parse().unwrap());
    config_in_pod(&args, flags)
}

/// Like [`config`], with a `retry_join` that only Consul can resolve.
fn config_with_cloud_auto_join() -> Config {
    let flags = "-server -bootstrap-expect=3 -retry-join=provider=aws";
    config_in_pod(&StartArgs::default(), flags)
}

/// A working discovery that returns this server, and one peer for each status.
fn discovery_with(statuses: &[PeerStatus]) -> Discovery {
    let peers = (1..).zip(statuses).map(|(number, status)| Peer {
        name: format!("consul-{number}"),
        addresses: [IpAddr::from([127, 0, 0, number])].into(),
        service: Vec::new(),
        prefers_ipv6: false,
        serf_port: None,
        is_discovered: true,
        node_name: None,
        status: status.clone(),
    });
    Discovery {
        peers: peers.collect(),
        includes_self: true,
        ..Discovery::default()
    }
}

/// Like [`discovery_with`], but discovery did not return this server.
fn without_self(statuses: &[PeerStatus]) -> Discovery {
    Discovery {
        includes_self: false,
        ..discovery_with(statuses)
    }
}

fn with_gossip_port(port: u16, mut discovery: Discovery) -> Discovery {
    for peer in &mut discovery.peers {
        peer.serf_port = Some(port);
    }
    discovery
}

fn with_lookup_failure(discovery: Discovery) -> Discovery {
    Discovery {
        failures: vec!["forbidden".to_owned()],
        ..discovery
    }
}

/// A peer whose agent is running, but has not joined a cluster yet.
const NEW: PeerStatus = PeerStatus::Uninitialized;
const REFUSED: PeerStatus = PeerStatus::NotRunning(String::new());
const TIMED_OUT: PeerStatus = PeerStatus::Unknown(String::new());

#[test]
fn each_mistake_has_its_reason_and_names_the_setting() {
    use Reason::*;
    const DNS: &str = "dns:consul";
    const SELECTOR: &str = "k8s:app=consul";
    let one_replica = Discovery {
        replicas: Some(1),
        ..discovery_with(&[])
    };
    let cases = [
        ("dns:consull", without_self(&[]), NoServerFound, "consull"),
        (DNS, without_self(&[]), NoServerFound, "publishNotReady"),
        (DNS, without_self(&[REFUSED]), NoServerFound, "clusterIP"),
        (DNS, without_self(&[TIMED_OUT]), NoServerFound, "clusterIP"),
        (SELECTOR, without_self(&[]), NoServerFound, "app=consul"),
        (SELECTOR, without_self(&[REFUSED]), NoServerFound, "labels"),
        (
            SELECTOR,
            with_lookup_failure(without_self(&[])),
            DiscoveryFailed,
            "forbidden",
        ),
        (
            DNS,
            discovery_with(&[]),
            TooFewServers,
            "podManagementPolicy",
        ),
        (
            SELECTOR,
            discovery_with(&[]),
            TooFewServers,
            "podManagementPolicy",
        ),
        (DNS, discovery_with(&[NEW]), TooFewServers, "--expect"),
        ("statefulset", one_replica, TooFewServers, "--expect=1"),
        (
            DNS,
            discovery_with(&[TIMED_OUT; 2]),
            PeerUnreachable,
            "8300",
        ),
        (
            DNS,
            with_gossip_port(8300, discovery_with(&[NEW; 2])),
            GossipUnreachable,
            "8301",
        ),
        (
            DNS,
            with_gossip_port(
                8500,
                discovery_with(&[PeerStatus::InCluster(PeerView::default())]),
            ),
            GossipUnreachable,
            "8301",
        ),
    ];
    for (source, discovery, reason, expected_text) in cases {
        let failure = diagnose_discovery(&config(source), &discovery, false).unwrap();
        assert_eq!(failure.reason, reason, "{source} {discovery:?}");
        assert!(failure.message.contains(expected_text), "{failure}");
    }
}

#[test]
fn lost_quorum_is_not_a_wiring_mistake() {
    let diagnosis = diagnose_discovery(&config("statefulset"), &discovery_with(&[]), true);
    assert_eq!(diagnosis, None);
}

#[test]
fn replicas_below_the_quorum_are_reported_unless_servers_may_run_elsewhere() {
    let peer = RaftPeer {
        id: String::new(),
        address: ([10, 0, 0, 1], 8300).into(),
        voter: true,
    };
    let reason = |replicas, servers, change: fn(&mut Discovery)| {
        let state = PersistedState {
            raft_peers: Some(vec![peer.clone(); servers]),
            ..PersistedState::default()
        };
        let mut discovery = discovery_with(&[]);
        discovery.replicas = replicas;
        change(&mut discovery);
        scaled_below_quorum(&config("dns:consul"), &discovery, &state).map(|it| it.reason)
    };
    assert_eq!(reason(Some(1), 3, |_| ()), Some(Reason::TooFewServers));
    assert_eq!(reason(Some(2), 5, |_| ()), Some(Reason::TooFewServers));
    assert_eq!(reason(Some(2), 3, |_| ()), None);
    assert_eq!(reason(Some(0), 3, |_| ()), None);
    assert_eq!(reason(None, 3, |_| ()), None);
    assert_eq!(reason(Some(1), 3, |it| it.has_external_server = true), None);
    assert_eq!(
        reason(Some(1), 3, |it| it.failures.push(String::new())),
        None
    );
}

#[test]
fn correct_wiring_has_no_diagnosis() {
    for discovery in [
        discovery_with(&[NEW; 2]),
        // The other Pods are still starting.
        discovery_with(&[REFUSED; 2]),
        discovery_with(&[PeerStatus::Empty, TIMED_OUT]),
        // The peers run in another StatefulSet, or use another gossip port.
        without_self(&[NEW; 2]),
        with_gossip_port(9301, discovery_with(&[NEW; 2])),
        // Another source found all servers.
        with_lookup_failure(discovery_with(&[NEW; 2])),
        // An existing cluster has lost a server.
        discovery_with(&[PeerStatus::InCluster(PeerView::default())]),
    ] {
        let diagnosis = diagnose_discovery(&config("dns:consul"), &discovery, false);
        assert_eq!(diagnosis, None, "{discovery:?}");
    }
}

#[test]
fn clients_single_servers_and_cloud_auto_join_need_no_peers() {
    let client = config_with("dns:consul", "-bootstrap-expect=3");
    let single = config_with("dns:consul", "-server -bootstrap-expect=1");
    let cloud = config_with_cloud_auto_join();
    for config in [client, single, cloud] {
        assert_eq!(diagnose_discovery(&config, &without_self(&[]), false), None);
    }
}

#[test]
fn member_of_a_cluster_is_diagnosed_only_if_its_sources_miss_every_peer() {
    use Reason::{DiscoveryFailed, NoServerFound};
    let member = || PeerStatus::InCluster(PeerView::default());
    let foreign = PeerStatus::Foreign(String::new());
    for (discovery, raft_peer_count, expected) in [
        (without_self(&[]), 3, Some(NoServerFound)),
        (without_self(&[REFUSED, foreign]), 3, Some(NoServerFound)),
        (
            with_lookup_failure(without_self(&[])),
            3,
            Some(DiscoveryFailed),
        ),
        (without_self(&[]), 1, None),
        // DNS does not list the new Pods yet.
        (discovery_with(&[]), 3, None),
        (without_self(&[TIMED_OUT]), 3, None),
        (without_self(&[REFUSED, member()]), 3, None),
        (with_lookup_failure(without_self(&[member()])), 3, None),
    ] {
        let diagnosis = diagnose_sources(&config("dns:consul"), &discovery, raft_peer_count);
        assert_eq!(
            diagnosis.map(|failure| failure.reason),
            expected,
            "{discovery:?}"
        );
    }
    let cloud = config_with_cloud_auto_join();
    assert_eq!(diagnose_sources(&cloud, &without_self(&[]), 3), None);
}

#[test]
fn only_a_new_cluster_needs_expect() {
    let config = config_with("dns:consul", "-server");
    let reason = |was_in_cluster| {
        diagnose_discovery(&config, &discovery_with(&[NEW; 2]), was_in_cluster)
            .map(|failure| failure.reason)
    };
    assert_eq!(reason(false), Some(Reason::ExpectUnknown));
    assert_eq!(reason(true), None);
}

#[tokio::test]
async fn gossip_is_unreachable_only_if_no_running_peer_accepts_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let config = config("dns:consul");
    for (statuses, expected) in [
        // Only the first peer has the listener's address, so only its gossip port is reachable. An
        // `Empty` peer has no running agent, and is not tested.
        ([NEW, NEW], None),
        ([PeerStatus::Empty, NEW], Some(Reason::GossipUnreachable)),
        ([PeerStatus::Empty, PeerStatus::Empty], None),
    ] {
        let state = PersistedState::default();
        let diagnosis = diagnose(
            &config,
            &with_gossip_port(port, discovery_with(&statuses)),
            &state,
        )
        .await;
        assert_eq!(
            diagnosis.map(|failure| failure.reason),
            expected,
            "{statuses:?}"
        );
    }
}

#[test]
fn missing_server_is_named_if_it_may_have_been_the_only_one() {
    let diagnose = |expect: u32, statuses: &[PeerStatus], was_in_cluster| {
        let config = config_with(
            "statefulset",
            &format!("-server -bootstrap-expect={expect}"),
        );
        let discovery = Discovery {
            replicas: Some(3),
            ..discovery_with(statuses)
        };
        diagnose_discovery(&config, &discovery, was_in_cluster)
    };
    let failure = diagnose(1, &[NEW, REFUSED], false).unwrap();
    assert_eq!(failure.reason, Reason::TooFewServers);
    for text in ["consul-2", "--expect=2"] {
        assert!(failure.message.contains(text), "{failure}");
    }
    assert_eq!(diagnose(1, &[NEW, NEW], false), None);
    assert_eq!(diagnose(1, &[NEW, REFUSED], true), None);
    assert_eq!(diagnose(2, &[NEW, REFUSED], false), None);
}
