//! The cooldown of an empty server at its predecessor's address.

use super::*;
use crate::start::cooldown::{CooldownFacts, Sighting, blocker, listed_address, listed_index};

const NOW_MS: u64 = NOW_UNIX * 1000;
const LEADER_INDEX: u64 = 5000;

fn own_address() -> SocketAddr {
    SocketAddr::new(ip(2), 8300)
}

fn sighting() -> Sighting {
    Sighting {
        address: own_address(),
        unix_ms: NOW_MS,
        last_index: None,
    }
}

fn waits(start: StartPlan, change: fn(&mut CooldownFacts)) -> bool {
    let leader = with_view(in_cluster(0, Some(0), &[0, 1]), |view| {
        view.last_log = Some((1, LEADER_INDEX))
    });
    let discovery = Discovery {
        peers: vec![leader],
        ..Discovery::default()
    };
    let mut facts = CooldownFacts {
        sighting: sighting(),
        now_unix_ms: NOW_MS,
        waited: Duration::ZERO,
        trailing_logs: None,
    };
    change(&mut facts);
    blocker(start, &discovery, &facts).is_some_and(|it| it.reason == Reason::PredecessorCooldown)
}

#[test]
fn predecessor_is_sighted_only_at_this_address_by_a_server_that_will_be_empty() {
    fn with_data(scenario: &mut StartScenario) {
        (scenario.has_data, scenario.node_id) = (true, Some("id-2"));
        scenario.state = Some(in_cluster_state());
    }
    fn stale(scenario: &mut StartScenario) {
        with_data(scenario);
        scenario.peer_on_old_claim = Some("consul-server-0");
    }
    type Change = fn(&mut StartScenario);
    #[rustfmt::skip]
    let cases: &[(&str, Change, bool)] = &[
        ("an empty volume", |_| (), true),
        ("only a follower still lists it", |it| it.peers[0] = in_cluster(0, Some(0), &[0, 1]), true),
        ("during an API outage", |it| it.marker = MarkerStatus::Unreadable(String::new()), true),
        ("stale data", stale, true),
        ("stale data, before a majority confirms the leader", |it| { stale(it); it.peers[1] = podless_peer(1) }, true),
        ("current data", with_data, false),
        ("it was removed long ago", |it| it.peers = two_peers_listing(&[0, 1]), false),
        ("a new address", |it| it.peers = vec![peer_with_names(0, Some(0), &[0, 1, 102])], false),
        ("no leader", |it| it.peers = vec![in_cluster(0, None, &[0, 1, 2])], false),
    ];
    for (case, change, expected) in cases {
        let mut scenario = StartScenario {
            marker: formed_marker(),
            peers: two_peers_listing(&[0, 1, 2]),
            ..StartScenario::default()
        };
        change(&mut scenario);
        let address =
            scenario.with_facts(|facts| listed_address(facts, &decide(facts), &[ip(2)].into()));
        assert_eq!(address, expected.then(own_address), "{case}");
    }
}

#[test]
fn only_a_server_that_joins_empty_waits() {
    let archiving = |rule: Rule| StartPlan {
        archive: true,
        ..rule.start()
    };
    for (start, expected) in [
        (Rule::Join.start(), true),
        (archiving(Rule::Join), true),
        (archiving(Rule::OldData), true),
        (Rule::Data.start(), false),
        (Rule::Vote.start(), false),
        (Rule::Bootstrap.start(), false),
        (Rule::Snapshot.start(), false),
        (Rule::StartNow.start(), false),
    ] {
        assert_eq!(waits(start, |_| ()), expected, "{start:?}");
    }
}

#[test]
fn wait_ends_after_32_s_or_is_skipped_for_a_predecessor_that_is_nearly_caught_up() {
    fn trailing(facts: &mut CooldownFacts, behind: u64, trailing_logs: Option<i64>) {
        facts.sighting.last_index = Some(LEADER_INDEX - behind);
        facts.trailing_logs = trailing_logs;
    }
    fn clock_set_back(facts: &mut CooldownFacts, waited_s: u64) {
        facts.now_unix_ms -= 3_600_000;
        facts.waited = Duration::from_secs(waited_s);
    }
    type Change = fn(&mut CooldownFacts);
    #[rustfmt::skip]
    let cases: &[(&str, Change, bool)] = &[
        ("just before its end", |it| it.now_unix_ms += 31_999, true),
        ("at its end", |it| it.now_unix_ms += 32_000, false),
        ("the clock was set back", |it| clock_set_back(it, 31), true),
        ("the clock was set back, and this start has waited", |it| clock_set_back(it, 32), false),
        ("caught up", |it| trailing(it, 0, None), false),
        ("less than a tenth behind", |it| trailing(it, 1023, None), false),
        ("a tenth behind", |it| trailing(it, 1024, None), true),
        ("0 means the default", |it| trailing(it, 1023, Some(0)), false),
        ("a longer log", |it| trailing(it, 4000, Some(50_000)), false),
        ("a short log", |it| trailing(it, 0, Some(3)), true),
    ];
    for (case, change, expected) in cases {
        assert_eq!(waits(Rule::Join.start(), *change), *expected, "{case}");
    }
}

#[test]
fn stored_sighting_applies_only_at_the_same_address_and_until_it_expires() {
    for (own_ip, now_unix_ms, expected) in [
        (ip(2), NOW_MS + 31_999, true),
        (ip(2), NOW_MS - 3_600_000, true),
        (ip(2), NOW_MS + 32_000, false),
        (ip(102), NOW_MS, false),
    ] {
        let applies = sighting().applies(&[own_ip].into(), now_unix_ms);
        assert_eq!(applies, expected, "{own_ip} {now_unix_ms}");
    }
}

#[test]
fn index_is_known_only_if_the_leader_lists_one() {
    for (leader, index, expected) in [(0, 7, Some(7)), (0, 0, None), (1, 7, None)] {
        let peer = with_view(in_cluster(0, Some(leader), &[0, 1, 2]), |view| {
            view.servers.as_mut().unwrap()[2].last_index = index;
        });
        let discovery = Discovery {
            peers: vec![peer],
            ..Discovery::default()
        };
        assert_eq!(
            listed_index(&discovery, own_address()),
            expected,
            "{leader} {index}"
        );
    }
}
