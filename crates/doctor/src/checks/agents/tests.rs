//! Tests the checks that are based on agent state.

use crate::checks::examine;
use crate::checks::fixtures::*;

/// Serf's member status `failed`.
const FAILED: u8 = 4;

pub const CASES: &[CheckCase] = &[
    (
        "TwoClusters",
        |view| agent(view, 2).cluster_id = Some("other".to_owned()),
        // Without Connect, a cluster has no ID.
        |view| agent(view, 2).cluster_id = None,
    ),
    (
        "LeaderNotTracked",
        |view| agent(view, 2).is_leader_untracked = true,
        |view| {
            agent(view, 2).is_leader_untracked = true;
            view.servers[2].started = JUST_NOW.parse().ok();
        },
    ),
    ("WritesHang", hang_writes, |view| {
        // The repeated write was inconclusive, but did not time out.
        hang_writes(view);
        agent(view, 0).are_writes_hung = false;
    }),
    ("QuorumLost", lose_quorum, |view| {
        make_pending(view, 1);
        make_pending(view, 2);
    }),
    (
        "NoLeader",
        // The other servers are unreachable, but may be running.
        |view| {
            lose_leader(view);
            view.servers[1].agent = Known::default();
            view.servers[2].agent = Known::default();
        },
        make_all_unreachable,
    ),
    (
        "NoLeader",
        // All servers have just started.
        |view| set_all_waiting(view, Reason::PeerUnknown),
        |view| view.servers.clear(),
    ),
    (
        "NoLeader",
        |view| {
            set_never_bootstrapped(view, 3);
            for server in &mut view.servers {
                let agent = std::mem::take(&mut server.agent);
                set_waiting(server, JUST_NOW, Reason::PeerUnknown);
                server.agent = agent;
            }
        },
        |_| (),
    ),
    ("NoLeader", lose_leader, |_| ()),
    (
        "NoLeader",
        |view| agent(view, 1).leader = Some(address(1)),
        |view| agent(view, 1).leader = None,
    ),
    (
        "NotBootstrapped",
        |view| set_never_bootstrapped(view, 3),
        |view| *agent(view, 2) = AgentState::default(),
    ),
    (
        "DeadVoter",
        |view| add_dead_voter(view, "consul-server-1"),
        |view| {
            // The missing voter may be the stopped server, which can return.
            add_dead_voter(view, "consul-server-1");
            agents(view).for_each(|agent| agent.members.as_mut().unwrap()[1].status = FAILED);
        },
    ),
    (
        "DeadVoter",
        |view| add_dead_voter(view, "(unknown)"),
        |view| {
            add_dead_voter(view, "(unknown)");
            agents(view).for_each(|agent| agent.members.as_mut().unwrap().truncate(2));
        },
    ),
    ("DeadNonVoter", add_dead_non_voter, |view| {
        // The peer may be the stopped server, which can return.
        add_dead_non_voter(view);
        agents(view).for_each(|agent| agent.members.as_mut().unwrap()[1].status = FAILED);
    }),
    (
        "VoterMissing",
        |view| agents(view).for_each(|agent| agent.raft.as_mut().unwrap()[2].voter = false),
        // Without operator:read, it is unknown which servers vote.
        |view| agents(view).for_each(|agent| agent.raft = None),
    ),
    (
        "AutopilotCleanup",
        |view| enable_autopilot_cleanup(view, true),
        |view| {
            // With a single server, cleanup is harmless: autopilot never removes the leader.
            *view = example_cluster(1);
            enable_autopilot_cleanup(view, true);
        },
    ),
    (
        "AutopilotCleanup",
        |view| enable_autopilot_cleanup(view, true),
        // convene cannot remove peers here, so autopilot's cleanup is needed.
        |view| enable_autopilot_cleanup(view, false),
    ),
    (
        "WritesFail",
        |view| set_consul_version(view, "2.0.4", "5s"),
        |view| set_consul_version(view, "2.0.4", "0s"),
    ),
    (
        "WritesFail",
        |view| set_consul_version(view, "2.1.0", "1m0s"),
        |view| set_consul_version(view, "1.22.6", "5s"),
    ),
    (
        "ConsulTooOld",
        |view| set_build(view, "1.15.3:7ce982ce"),
        |view| set_build(view, "1.15.4:7ce982ce"),
    ),
    (
        "LocksWithClients",
        |view| {
            runtime_config(view, 0).suspicion_mult = Some(30);
            add_gossip_member(view);
        },
        |view| runtime_config(view, 0).suspicion_mult = Some(30),
    ),
];

pub const FIXES: &[FixCase] = &[
    (lose_leader, RESCUE),
    (
        |view| agent(view, 2).is_leader_untracked = true,
        "delete pod consul-server-2",
    ),
    (
        |view| {
            agent(view, 2).is_leader_untracked = true;
            agent(view, 2).members.as_mut().unwrap().remove(0);
        },
        RESCUE,
    ),
    (lose_quorum, RESCUE),
    (hang_writes, "logs consul-server-0"),
    // The live replacement has the dead voter's name.
    (
        |view| add_dead_voter(view, "consul-server-1"),
        "remove-peer -id=gone",
    ),
    (
        |view| {
            add_dead_voter(view, "old");
            let member = json!({"Name": "old", "Addr": "10.0.0.9", "Status": FAILED, "Tags": {"id": "gone"}});
            agents(view).for_each(|it| it.members.as_mut().unwrap().push(typed(member.clone())));
        },
        "force-leave old",
    ),
    (revert_with_cleanup_off, "-cleanup-dead-servers=true"),
    (
        |view| agent(view, 2).cluster_id = Some("other".to_owned()),
        RESCUE,
    ),
    (
        |view| {
            set_args(view, &["agent", "-bootstrap-expect=5"]);
            agents(view).for_each(|agent| *agent = AgentState::default());
        },
        r#"/args/1","value":"-bootstrap-expect=3""#,
    ),
];

fn hang_writes(view: &mut View) {
    agents(view).for_each(|agent| agent.commits_writes = None);
    agent(view, 0).are_writes_hung = true;
}

#[test]
fn hung_disk_explains_hanging_writes() {
    for number in [0, 1] {
        let mut view = changed(example_cluster(3), hang_writes);
        view.servers[number].disk_wait_seconds = Some(30);
        assert_eq!(reported_checks(&view), ["NotStoring"]);
    }
}

#[test]
fn writes_are_unknown_if_none_was_committed_and_no_majority_can_commit() {
    type AgentMutation = fn(&mut AgentState);
    let write_results: [(AgentMutation, bool); 3] = [
        (|_| (), true),
        (|agent| agent.is_write_denied = true, false),
        (|agent| agent.is_write_untested = true, false),
    ];
    let faults: [(ViewMutation, bool); 5] = [
        (|_| (), true),
        (|view| view.servers[1].is_stalled = true, true),
        // An unreachable server may be working.
        (
            |view| (1..3).for_each(|it| view.servers[it].agent = Known::default()),
            true,
        ),
        (
            |view| (1..3).for_each(|it| view.servers[it].is_stalled = true),
            false,
        ),
        (
            |view| {
                view.servers[1].disk_wait_seconds = Some(30);
                crash(view, "");
                view.servers[2].is_stalled = true;
            },
            false,
        ),
    ];
    for (set_result, is_committed) in write_results {
        for (number, (fault, may_have_quorum)) in faults.into_iter().enumerate() {
            let mut view = example_cluster(3);
            agents(&mut view).for_each(set_result);
            fault(&mut view);
            let expected = (is_committed || may_have_quorum).then_some(true);
            let status = crate::show::status_json(&view, &examine(&view));
            assert_eq!(status["accepts_writes"], json!(expected), "fault {number}");
            assert!(view.accepts_writes(), "rescue acts on this");
        }
    }
}

#[test]
fn plain_servers_that_have_never_joined_are_sent_to_rescue() {
    for (has_joined, has_convene, expected) in [
        (false, false, true),
        (true, false, false),
        (false, true, false),
    ] {
        let mut view = example_cluster(3);
        let members = agent(&mut view, 0).members.clone().unwrap();
        set_never_bootstrapped(&mut view, 3);
        for number in 0..3 {
            let known = if has_joined { 0..3 } else { number..number + 1 };
            agent(&mut view, number).members = Some(members[known].to_vec());
            disk(&mut view, number).has_convene = has_convene;
        }
        let fix = super::not_bootstrapped(&view).unwrap().fix.to_string();
        assert_eq!(fix.contains("convene rescue"), expected, "{fix}");
    }
}

fn set_never_bootstrapped(view: &mut View, expect: u32) {
    agents(view).for_each(|agent| *agent = AgentState::default());
    view.edit_container(|it| {
        it.args = Some(vec![format!("consul agent -bootstrap-expect={expect}")])
    });
}

/// Makes a server's Pod pending.
fn make_pending(view: &mut View, number: usize) {
    patch_pod(view, number, json!({"status": {"phase": "Pending"}}));
    view.servers[number].agent = Known::default();
}

fn add_dead_non_voter(view: &mut View) {
    add_dead_voter(view, "(unknown)");
    agents(view).for_each(|agent| agent.raft.as_mut().unwrap()[3].voter = false);
}

/// Adds a voter whose node ID no gossip member has. Consul reports the name `(unknown)` for a peer
/// that it cannot find in gossip.
fn add_dead_voter(view: &mut View, node_name: &str) {
    agents(view).for_each(|agent| {
        let mut voter = agent.raft.as_ref().unwrap()[0].clone();
        (voter.id, voter.node) = ("gone".to_owned(), node_name.to_owned());
        agent.raft.as_mut().unwrap().push(voter);
    });
}

fn set_consul_version(view: &mut View, version: &str, handshake_timeout: &str) {
    let runtime_config = runtime_config(view, 1);
    runtime_config.version = version.to_owned();
    runtime_config.handshake_timeout = handshake_timeout.to_owned();
}

/// Makes server 1 use convene, and sets the gossip tag that holds each server's Consul version.
fn set_build(view: &mut View, build: &str) {
    disk(view, 1).has_convene = true;
    for agent in agents(view) {
        for member in agent.members.iter_mut().flatten() {
            member.tags.insert("build".to_owned(), build.to_owned());
        }
    }
}

#[test]
fn old_consul_is_not_reported_without_convene() {
    let mut view = example_cluster(3);
    set_build(&mut view, "1.7.3:8b4a3d95");
    assert!(super::consul_too_old(&view).is_some());
    disk(&mut view, 1).has_convene = false;
    assert!(super::consul_too_old(&view).is_none());
}

fn lose_quorum(view: &mut View) {
    lose_leader(view);
    make_pending(view, 1);
    make_pending(view, 2);
}

#[test]
fn reports_bootstrap_expect_above_replica_count() {
    let mut view = example_cluster(3);
    set_never_bootstrapped(&mut view, 5);
    let findings = findings(&view);
    assert!(
        findings[0].1.message.contains("-bootstrap-expect"),
        "{findings:?}"
    );
}

#[test]
fn slow_pods_show_events_instead_of_suggesting_rescue() {
    for (created, suggests_rescue) in [
        (JUST_NOW, false),
        (TWO_MINUTES_AGO, false),
        (LONG_AGO, true),
    ] {
        let mut view = example_cluster(3);
        lose_leader(&mut view);
        for number in 1..3 {
            replace_pod(
                &mut view,
                number,
                created,
                "ContainerCreating",
                ATTACH_FAILED,
            );
        }
        assert_eq!(reported_checks(&view)[0], "QuorumLost");
        assert_eq!(advises(&view, RESCUE), suggests_rescue, "{created}");
        assert!(show::report(&view, &examine(&view), VERSION).contains("AttachVolume"));
    }
}

#[test]
fn inconclusive_write_is_not_a_missing_leader_while_the_servers_agree() {
    let mut view = example_cluster(3);
    for agent in agents(&mut view) {
        agent.commits_writes = None;
        agent.write_error = Some("rate limit exceeded".to_owned());
    }
    assert_eq!(reported_checks(&view), [""; 0]);
    let not_checked = examine(&view).not_checked;
    assert!(
        not_checked
            .iter()
            .any(|why| why.contains("rate limit exceeded"))
    );
    for leader in [None, Some(address(1))] {
        agent(&mut view, 1).leader = leader;
        assert_eq!(reported_checks(&view), ["NoLeader"]);
    }
}

/// Makes the servers plain ones at their Pods' addresses.
fn revert_with_cleanup_off(view: &mut View) {
    set_args(view, &["agent", "-server"]);
    view.edit_container(|it| it.env = None);
    agent(view, 0).cleanup_dead_servers = Some(false);
    for server in &mut view.servers {
        server.service = Known::Is(None);
    }
}

#[test]
fn disabled_cleanup_is_reported_only_if_nothing_else_removes_a_lost_server() {
    let cases: [(ViewMutation, bool); 5] = [
        (|_| (), true),
        (|view| agent(view, 0).cleanup_dead_servers = None, false),
        (|view| disk(view, 1).has_convene = true, false),
        (|view| view.servers[1].service = Known::default(), false),
        (
            |view| {
                set_args(
                    view,
                    &["agent", "-hcl=autopilot { cleanup_dead_servers = false }"],
                )
            },
            false,
        ),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let view = changed(changed(example_cluster(3), revert_with_cleanup_off), change);
        let is_reported = reported_checks(&view).contains(&"AutopilotCleanup");
        assert_eq!(is_reported, expected, "case {number}");
    }
}

#[test]
fn cleanup_must_stay_on_while_convene_has_no_token() {
    let mut view = example_cluster(3);
    enable_autopilot_cleanup(&mut view, true);
    enable_acls(&mut view);
    assert_eq!(reported_checks(&view), ["TokenMissing"]);
}

#[test]
fn rescue_is_not_advised_while_a_rollout_is_stuck_on_a_crashing_pod() {
    for (crashing_revision, is_rollout) in [("new", true), ("old", false)] {
        let mut view = example_cluster(3);
        crash(&mut view, "==> invalid config key");
        agents(&mut view).for_each(|agent| drop(agent.raft.as_mut().unwrap().remove(1)));
        view.rollout.newest = Some(crashing_revision.to_owned());
        for (server, revision) in view
            .servers
            .iter_mut()
            .zip(["old", crashing_revision, "old"])
        {
            server.revision = Some(revision.to_owned());
        }
        assert_eq!(advises(&view, "rollout undo"), is_rollout);
        assert_eq!(advises(&view, RESCUE), !is_rollout);
    }
}

#[test]
fn only_a_pruned_server_is_advised_to_leave() {
    let prune = |view: &mut View| {
        view.servers[2].started = LONG_AGO.parse().ok();
        for number in 0..2 {
            let agent = agent(view, number);
            agent.members.as_mut().unwrap().truncate(2);
            agent.raft.as_mut().unwrap().truncate(2);
            agent.peers.truncate(2);
        }
    };
    #[rustfmt::skip]
    let cases: [(&str, ViewMutation, bool); 6] = [
        ("it was pruned", |_| (), true),
        ("it has just started", |view| view.servers[2].started = JUST_NOW.parse().ok(), false),
        ("it has never joined", |view| agent(view, 2).peers.clear(), false),
        ("it is cut off", |view| agent(view, 2).members.as_mut().unwrap()[0].status = FAILED, false),
        ("gossip lists it", |view| agent(view, 0).members = agent(view, 2).members.clone(), false),
        ("it is a Raft peer", |view| agent(view, 0).peers.push(address(2)), false),
    ];
    for (case, change, is_advised) in cases {
        let mut view = example_cluster(3);
        prune(&mut view);
        change(&mut view);
        let fix = super::voter_missing(&view).unwrap().fix.to_string();
        let command = "exec consul-server-2 -c consul -- consul leave";
        assert_eq!(fix.contains(command), is_advised, "{case}: {fix}");
        assert_eq!(fix.contains(RESCUE), !is_advised, "{case}: {fix}");
    }
}

#[test]
fn lower_expect_is_advised_only_if_every_join_target_is_the_stateful_sets_own() {
    for (target, is_own) in [
        ("consul-server", true),
        (
            "consul-server-2.consul-server.default.svc.cluster.local.:8301",
            true,
        ),
        ("10.244.0.1:8301", true),
        ("consul-server.other.svc", false),
        ("west-0.west", false),
        ("shared", false),
        ("192.0.2.7", false),
        ("provider=aws secret_access_key=hidden", false),
    ] {
        let mut view = example_cluster(3);
        set_args(&mut view, &["agent", "-bootstrap-expect=5"]);
        agents(&mut view).for_each(|agent| *agent = AgentState::default());
        let shared = json!({"metadata": {"name": "shared"}, "spec": {"selector": {"a": "b"}}});
        known(&mut view.objects.services).push(typed(shared));
        let flags = ["agent", "-retry-join=consul-server", "-retry-join", target];
        view.servers[0].settings = convene_cluster::model::Settings::read(flags, []);
        let finding = super::not_bootstrapped(&view).unwrap();
        let is_advised = finding.fix.to_string().contains("-bootstrap-expect=3");
        assert_eq!(is_advised, is_own, "{target}");
        let is_named = !is_own && !target.contains('=');
        assert_eq!(finding.message.contains(target), is_named, "{target}");
        assert!(!finding.message.contains("hidden"));
    }
}
