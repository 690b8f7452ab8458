//! Schedules for the end of a leave. Every schedule of the model also checks that a server that
//! counts as having left is removed, in the leader's configuration and in its own log.

use crate::checks::{heal_cluster, run, search_world};
use crate::rules::StartRules;
use crate::schedule::{elected, replicated, written};
use crate::world::DiskEvent::{Exit, Leave, Poll, QueryPeers, Remove, Stop};
use crate::world::{DiskEvent, DiskWorld};

/// Plays a schedule after server 1 has requested a leave. Server 0 is the leader.
fn leaving(rules: StartRules, size: usize, then: &[Vec<DiskEvent>]) -> Result<DiskWorld, String> {
    let all = Vec::from_iter(0..size);
    let start = [elected(0, &all), written(0, &all), vec![Leave(1)]];
    run(rules, size, &[&start, then].concat())
}

#[test]
fn server_requests_its_removal_if_gossip_loses_the_leave() {
    for size in [2, 3, 5] {
        let all = Vec::from_iter(0..size);
        let then = [vec![Poll(1), Poll(1)], replicated(0, &all), vec![Stop(1)]];
        let world = leaving(StartRules::Convene, size, &then).unwrap();
        assert_eq!(world.confirmed_leaves, 1);
        heal_cluster(world).unwrap();
    }
}

#[test]
fn leave_is_confirmed_if_the_agent_exits_between_two_queries() {
    for (receivers, confirmed_leaves) in [(&[1, 2][..], 1), (&[2], 0)] {
        let then = [
            vec![QueryPeers(1), Remove(0, 1)],
            replicated(0, receivers),
            vec![Exit(1), Poll(1), Poll(1)],
        ];
        let world = leaving(StartRules::Convene, 3, &then).unwrap();
        assert_eq!(world.confirmed_leaves, confirmed_leaves);
        heal_cluster(world).unwrap();
    }
}

#[test]
fn peers_report_does_not_confirm_a_leave_without_the_own_log() {
    for exit in [vec![], vec![Exit(1)]] {
        let then = [vec![Remove(0, 1)], replicated(0, &[2]), exit, vec![Stop(1)]];
        let error = leaving(StartRules::TrustsPeersReport, 3, &then).unwrap_err();
        assert!(error.contains("its own log"), "{error}");
        let world = leaving(StartRules::Convene, 3, &then).unwrap();
        assert_eq!(world.confirmed_leaves, 0);
    }
}

#[test]
fn search_finds_a_leave_that_only_a_peer_confirms() {
    let world = DiskWorld::formed(3, StartRules::TrustsPeersReport, 1);
    let found = search_world(3000, &world, |_| Ok(())).unwrap();
    assert!(found.contains("its own log"), "{found}");
}
