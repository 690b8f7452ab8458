//! Tests the rules that join servers.

use crate::fixtures::*;
use convene_cluster::model::KeyId;
use convene_cluster::status;

#[test]
fn joins_only_servers_that_cannot_outvote_the_newest_log() {
    for (last_indexes, expected_joiners) in [
        (vec![73, 73, 105], vec![0]),
        (vec![73, 104, 105], vec![1]),
        (vec![73, 105, 105], vec![0, 1]),
        (vec![73, 73, 73, 73, 105], vec![0, 1]),
    ] {
        let all = Vec::from_iter(0..last_indexes.len());
        let mut view = changed(leaderless(last_indexes.len()), |view| isolate(view, &all));
        for (number, last_index) in last_indexes.iter().enumerate() {
            agent(&mut view, number).last_log = Some((2, *last_index));
        }
        let expected = vec![save(&all), join(&expected_joiners, last_indexes.len() - 1)];
        assert_eq!(
            (outcome(&view), last_step_loss(&view)),
            (Ok(expected), Loss::Nothing)
        );
        assert!(status::summary(&view).contains("105"));
    }
}

#[test]
fn older_logs_join_an_election_only_after_the_loss_is_shown() {
    let mut view = changed(leaderless(3), |view| isolate(view, &[1]));
    for number in [0, 2] {
        agent(&mut view, number).members.as_mut().unwrap().remove(1);
    }
    agent(&mut view, 2).last_log = Some((2, 105));
    assert_eq!(gives_up(view.clone()), (32, Needs::Operator));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), join(&[1], 2)]));
    assert!(matches!(last_step_loss(&view), Loss::MinorityEntries(_)));
}

#[test]
fn join_is_lossless_only_for_a_prefix_of_the_leaders_log() {
    let loss_of = |last_log| {
        let mut view = changed(healthy(3), |view| isolate(view, &[2]));
        let isolated_agent = agent(&mut view, 2);
        (
            isolated_agent.leader,
            isolated_agent.commits_writes,
            isolated_agent.last_log,
        ) = (None, Some(false), last_log);
        last_step_loss(&view)
    };
    assert_eq!(loss_of(Some((2, 90))), Loss::Nothing);
    assert!(matches!(loss_of(Some((1, 101))), Loss::MinorityEntries(_)));
    assert!(matches!(loss_of(Some((1, 90))), Loss::Unverified(_)));
    assert!(matches!(loss_of(None), Loss::Unverified(_)));
    // Scaling back up starts servers whose logs could not be compared.
    for replicas in 0..2 {
        let scaled = changed(leaderless(3), |view| scale(view, replicas));
        assert!(matches!(last_step_loss(&scaled), Loss::Unverified(_)));
    }
}

#[test]
fn join_without_a_leader_is_unverified_while_a_log_is_unread() {
    let mut view = changed(leaderless(3), |view| isolate(view, &[0, 1]));
    crash(&mut view, 2, "");
    assert!(matches!(last_step_loss(&view), Loss::Unverified(_)));
}

#[test]
fn empty_server_in_a_voters_place_counts_toward_an_older_log() {
    // Server 0 has the older log, and server 1 is empty and already in the pool of server 2.
    for (empty_address, is_lossless) in [(1, false), (11, true)] {
        let mut view = changed(leaderless(3), |view| lose_disk(view, 1));
        view.servers[1].addresses = vec![ip(empty_address)];
        isolate(&mut view, &[0]);
        agent(&mut view, 2).last_log = Some((2, 105));
        let members = agent(&mut view, 2).members.as_mut().unwrap();
        members[1].addr = ip(empty_address).to_string();
        members.remove(0);
        assert_eq!(
            last_step_loss(&view) == Loss::Nothing,
            is_lossless,
            "{empty_address}"
        );
    }
}

#[test]
fn leader_is_not_joined_by_data_that_could_replace_its_own() {
    let mut view = changed(healthy(3), |view| isolate(view, &[2]));
    agent(&mut view, 2).leader = None;
    #[rustfmt::skip]
    assert_plans(&view, &[
        ("an older log", |_| (), &[], Ok(vec![join(&[2], 0)])),
        ("a newer log", |it| agent(it, 2).last_log = Some((3, 100)), &[], Ok(vec![])),
        ("declared lost", |_| (), &[2], Ok(vec![move_aside(2)])),
        ("declared lost, and empty", |it| wipe_data(it, 2), &[2], Ok(vec![join(&[2], 0)])),
    ]);
}

#[test]
fn servers_with_data_of_one_cluster_are_joined() {
    let mut view = changed(leaderless(3), |view| isolate(view, &[0, 1, 2]));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), join(&[0, 1], 2)]));
    lose_disk(&mut view, 0);
    isolate(&mut view, &[0]);
    assert_eq!(outcome(&view), Ok(vec![save(&[1, 2]), join(&[0, 1], 2)]));
    // With its old node ID, the empty server would vote for any candidate, so it is not joined.
    view.servers[0].node_id = Some(id(0));
    assert_eq!(outcome(&view), Ok(vec![save(&[1, 2]), join(&[1], 2)]));
    // If server 1's cluster cannot be identified, nothing is joined.
    let second_agent = agent(&mut view, 1);
    (second_agent.cluster_id, second_agent.raft) = (None, None);
    second_agent.peers.pop();
    assert_eq!(outcome(&view), Err(Needs::Operator));
}

#[test]
fn empty_servers_form_a_new_cluster_only_if_all_data_is_lost() {
    let mut view = leaderless(3);
    (0..3).for_each(|number| lose_disk(&mut view, number));
    isolate(&mut view, &[0, 1, 2]);
    // A recreated server's address is its number plus 10, so this joins server 0.
    assert_eq!(outcome(&view), Ok(vec![join(&[1, 2], 10)]));
    claim(&mut view.servers[2]).created = ago(DAY);
    assert_eq!(outcome(&view), Err(Needs::Operator));
}

#[test]
fn shares_gossip_keys_only_after_a_rejected_join() {
    let view = changed(healthy(3), |view| isolate(view, &[2]));
    let share = Action::ShareKeys {
        servers: names(&[2]),
        with: name(0),
    };
    for (kind, expected) in [
        (ActionErrorKind::GossipKey, share),
        (ActionErrorKind::Other, join(&[2], 0)),
    ] {
        let outcome = TestRescue::of(&view).failed(join(&[2], 0), kind).outcome();
        assert_eq!(outcome, Ok(vec![save(&[0, 1, 2]), expected]));
    }
}

#[test]
fn moves_aside_only_an_unconfigured_minority_gossip_key() {
    let mut view = changed(healthy(3), |view| isolate(view, &[2]));
    disk(&mut view, 2).keyring = vec![KeyId::of("a")];
    (
        agent(&mut view, 2).leader,
        agent(&mut view, 2).commits_writes,
    ) = (None, Some(false));
    let refusal = "Encryption is configured but remote state is not encrypted";
    set_log(&mut view, 2, &[(5, refusal)]);
    let move_aside = Action::MoveKeyringAside(name(2));
    assert_eq!(outcome(&view), Ok(vec![save(&[0, 1, 2]), move_aside]));
    // The keys have caused no rejection, as while encryption is being rolled out.
    let mut rescue = TestRescue::of(&changed(view.clone(), |view| set_log(view, 2, &[])));
    rescue
        .succeeded(save(&[0, 1, 2]))
        .failed(join(&[2], 0), ActionErrorKind::Other);
    assert_eq!(rescue.outcome(), Ok(vec![join(&[2], 0)]));
    rescue.failed(join(&[2], 0), ActionErrorKind::GossipKey);
    assert_eq!(
        rescue.outcome(),
        Ok(vec![Action::MoveKeyringAside(name(2))])
    );
    // No keyring is moved aside if the key is configured, if a restart would lose the data, or if
    // most servers use the key.
    for change in [
        (|view| view.servers[2].settings.gossip_key = Some(KeyId::of("a"))) as ViewChange,
        |view| view.servers[2].storage = Storage::Container,
        |view| {
            (0..3).for_each(|number| {
                disk(view, number).keyring = Vec::from_iter((number < 2).then(|| KeyId::of("a")))
            })
        },
    ] {
        let mut rescue = TestRescue::of(&changed(view.clone(), change));
        rescue.succeeded(save(&[0, 1, 2]));
        for _ in 0..2 {
            assert_eq!(rescue.outcome(), Ok(vec![join(&[2], 0)]));
            rescue.failed(join(&[2], 0), ActionErrorKind::GossipKey);
        }
        assert_eq!(rescue.outcome(), Err(Needs::Operator));
    }
}

/// The last server was not running while the gossip key was rotated.
fn missed_rotation() -> View {
    let mut view = changed(healthy(3), |view| isolate(view, &[2]));
    for (number, key) in ["new", "new", "old"].into_iter().enumerate() {
        view.servers[number].settings.gossip_key = Some(KeyId::of("new"));
        disk(&mut view, number).keyring = vec![KeyId::of(key)];
    }
    view
}

#[test]
fn retired_gossip_key_is_moved_aside_and_never_shared() {
    let move_aside = Action::MoveKeyringAside(name(2));
    let mut rescue = TestRescue::of(&missed_rotation());
    assert_eq!(
        rescue.outcome(),
        Ok(vec![save(&[0, 1, 2]), move_aside.clone()])
    );
    for _ in 0..2 {
        rescue.failed(move_aside.clone(), ActionErrorKind::Other);
    }
    rescue.failed(join(&[2], 0), ActionErrorKind::GossipKey);
    assert_eq!(rescue.outcome(), Ok(vec![]));
}

#[test]
fn keyring_stays_unless_a_restart_is_known_to_fix_it() {
    let cases: [(&str, ViewChange); 8] = [
        ("its log is newer than the leader's", |view| {
            agent(view, 2).last_log = Some((3, 100))
        }),
        ("the old key is configured", |view| {
            view.servers[2].settings.gossip_key = Some(KeyId::of("old"))
        }),
        ("no key is configured", |view| {
            view.servers[2].settings.gossip_key = None
        }),
        ("the leader has not switched", |view| {
            disk(view, 0).keyring.insert(0, KeyId::of("old"))
        }),
        ("the new key is installed", |view| {
            disk(view, 2).keyring.push(KeyId::of("new"))
        }),
        ("the leader's keyring is unknown", |view| {
            view.servers[0].disk = Known::default()
        }),
        ("a restart would lose the data", |view| {
            view.servers[2].storage = Storage::Container
        }),
        ("a restart would apply peers.json", |view| {
            disk(view, 2).has_peers_json = true
        }),
    ];
    for (case, change) in cases {
        let actions = outcome(&changed(missed_rotation(), change)).unwrap_or_default();
        assert!(
            !actions.contains(&Action::MoveKeyringAside(name(2))),
            "{case}"
        );
    }
}

/// After a scale-down from five to three, the server that left first still lists the other one.
#[test]
fn server_that_has_left_is_recognized_although_acls_hide_its_ids() {
    let cluster_count = |peers: &[usize], change: fn(&mut View)| {
        let mut view = healthy(5);
        for number in 0..4 {
            set_voters(agent(&mut view, number), &[0, 1, 2]);
        }
        let left = agent(&mut view, 4);
        (left.leader, left.raft, left.cluster_id) = (None, None, None);
        left.peers = peers.iter().copied().map(socket).collect();
        change(&mut view);
        view.clusters().ok().map(|clusters| clusters.len())
    };
    assert_eq!(cluster_count(&[0, 1, 2, 3], |_| {}), Some(1));
    // It has not left, or it has left a cluster of mostly other servers.
    assert_eq!(cluster_count(&[0, 1, 2, 4], |_| {}), None);
    assert_eq!(cluster_count(&[0, 3], |_| {}), None);
    let no_leader = |view: &mut View| (0..4).for_each(|number| agent(view, number).leader = None);
    assert_eq!(cluster_count(&[0, 1, 2, 3], no_leader), None);
    let other_id = |view: &mut View| agent(view, 4).cluster_id = Some("other".to_owned());
    assert_eq!(cluster_count(&[0, 1, 2, 3], other_id), Some(2));
}
