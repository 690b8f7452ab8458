//! The rule for servers that hold data from different clusters. They must never be joined: the
//! leader with the higher term would make the others its followers and truncate their logs.
//! Instead, one cluster is kept, and the other servers receive a copy of its data. The operator
//! chooses which, unless the other clusters are empty.

use super::situation::{RuleResult, Situation, server_names};
use crate::action::{Action, Blocker, Consent, Loss, Needs};
use crate::token::token_advice;
use convene_cluster::invocation::rescue_command;
use convene_cluster::model::{DataCounts, RaftRole, Server, names};
use k8s_openapi::jiff::SignedDuration;
use std::cmp::Reverse;

/// Plans to replace the data of all other clusters with a copy from the cluster that is kept.
pub fn merge_split(situation: &Situation) -> RuleResult {
    let view = situation.view;
    let mut clusters = view.clusters().map_err(|server| {
        let problem = format!(
            "cannot determine whether {} belongs to the same cluster as the others",
            server.name
        );
        Blocker::needs_operator(problem, token_advice(view))
            .with_timeout(SignedDuration::from_secs(30), Needs::Operator)
    })?;
    if clusters.len() < 2 {
        return Ok(Vec::new());
    }
    let cluster_names: Vec<_> = clusters
        .iter()
        .map(|cluster| names(cluster.iter().copied()))
        .collect();
    let problem = format!(
        "the servers have data from several clusters ({})",
        cluster_names.join("; ")
    );
    if view.all_servers().any(Server::uses_convene) {
        return Err(Blocker::needs_operator(
            problem,
            "They are managed by convene, so choose one manually: see \
             docs/recovery.md#two-clusters",
        ));
    }
    situation.require_data_status_known(
        view.servers
            .iter()
            .filter(|server| server.agent.get().is_none()),
    )?;
    // Stop if a running server is unresponsive, even if it was declared lost: it may be the leader
    // of the servers whose data is about to be replaced.
    if let Some(server) = view
        .all_servers()
        .find(|server| server.agent.get().is_none() && !server.is_down())
    {
        let problem = format!("{problem}, and {} {}", server.name, view.role_text(server));
        let advice = "Cannot determine which cluster this server belongs to. Restart it.";
        return Err(Blocker::needs_operator(problem, advice)
            .with_timeout(SignedDuration::from_secs(60), Needs::Operator));
    }
    let Some(kept_index) = choose_kept_cluster(situation, &clusters) else {
        return Err(operator_choice_blocker(situation, &problem, &clusters));
    };
    let kept_cluster = clusters.remove(kept_index);
    let to_suspend = servers_to_suspend(situation, &problem, &clusters)?;
    let discarded_servers = clusters.concat();
    discarded_servers
        .iter()
        .try_for_each(|server| require_restartable(server))?;
    let leader = kept_cluster
        .iter()
        .find(|server| view.role(server) == RaftRole::Leader);
    let source = leader.map_or_else(|| situation.newest(&kept_cluster), |leader| Ok(*leader))?;
    if let Some(size) = source.disk.get().and_then(|disk| disk.raft_size) {
        let why = format!("it receives a copy of the data of {}", source.name);
        for server in &discarded_servers {
            require_space(server, size, &why)?;
        }
    }
    let reason = format!(
        "{problem}. The others receive a copy of the data of {}, and their own data is moved aside",
        source.name
    );
    let (servers, source) = (server_names(discarded_servers), source.name.clone());
    let loss = Loss::Cluster(servers.clone());
    Ok(vec![
        Action::MergeSplit {
            servers,
            to_suspend,
            source,
        }
        .because(reason)
        .loses(loss),
    ])
}

/// Returns the index of the cluster to keep, if all others may be discarded. If all are empty,
/// keeps the one with the most servers.
fn choose_kept_cluster(situation: &Situation, clusters: &[Vec<&Server>]) -> Option<usize> {
    let is_declared_lost = |cluster: &[&Server]| {
        cluster
            .iter()
            .all(|server| situation.is_declared_lost(server))
    };
    let (kept_index, _) = clusters
        .iter()
        .enumerate()
        .filter(|(kept_index, kept_cluster)| {
            let mut others = clusters
                .iter()
                .enumerate()
                .filter(|(index, _)| index != kept_index);
            !is_declared_lost(kept_cluster)
                && others.all(|(_, other)| {
                    is_declared_lost(other) || may_discard(situation, other, kept_cluster)
                })
        })
        .min_by_key(|(_, kept_cluster)| Reverse(kept_cluster.len()))?;
    Some(kept_index)
}

/// Whether a cluster may be discarded even though `--lost` does not list its servers.
fn may_discard(situation: &Situation, cluster: &[&Server], kept_cluster: &[&Server]) -> bool {
    // Two clusters share an ID if old disks came back after a recovery. The one with less data may
    // then be the current one, so never discard it automatically.
    if cluster_id(cluster).is_some() && cluster_id(cluster) == cluster_id(kept_cluster) {
        return false;
    }
    let Some(counts) = data_counts(cluster) else {
        return false;
    };
    counts.is_empty()
        || situation
            .request
            .allowed
            .contains(&Consent::LoseSmallerCluster)
            && data_counts(kept_cluster)
                .is_some_and(|kept_counts| counts.is_smaller_than(&kept_counts))
}

fn cluster_id<'a>(cluster: &[&'a Server]) -> Option<&'a String> {
    cluster
        .iter()
        .find_map(|server| server.agent.get()?.cluster_id.as_ref())
}

fn data_counts(cluster: &[&Server]) -> Option<DataCounts> {
    cluster.iter().find_map(|server| server.data_counts)
}

/// Returns a blocker that describes each cluster, with the command that keeps it.
fn operator_choice_blocker(
    situation: &Situation,
    problem: &str,
    clusters: &[Vec<&Server>],
) -> Blocker {
    let mut advice = "Only you can decide which data to keep. Each command prints a plan that \
                      saves all clusters and then keeps one:"
        .to_owned();
    for (kept_index, cluster) in clusters.iter().enumerate() {
        let content = match data_counts(cluster) {
            Some(counts) => counts.to_string(),
            None if cluster.iter().any(|server| server.reports_leader()) => {
                "contents unknown; with ACLs, reading them needs its management token".to_owned()
            }
            None => "contents unknown, because it has no leader".to_owned(),
        };
        let mut others = clusters.to_vec();
        others.remove(kept_index);
        advice += &format!(
            "\nTo keep {} ({content}):\n   {} --lost={}",
            names(cluster.iter().copied()),
            rescue_command(situation.view),
            server_names(others.concat()).join(",")
        );
    }
    // If a cluster's contents are unknown, wait longer: it may have just started, and can be
    // queried only once it has elected a leader.
    let all_counts_known = clusters
        .iter()
        .all(|cluster| data_counts(cluster).is_some());
    Blocker::needs_operator(problem, advice)
        // Two seconds are enough to confirm the problem with another view.
        .with_timeout(
            SignedDuration::from_secs(if all_counts_known { 2 } else { 15 }),
            Needs::Operator,
        )
}

/// Returns the servers that must be suspended before any of them receives new data. Otherwise the
/// leader of their old cluster would append its own entries to the new data.
fn servers_to_suspend(
    situation: &Situation,
    problem: &str,
    discarded_clusters: &[Vec<&Server>],
) -> Result<Vec<String>, Blocker> {
    let multi_server_clusters = discarded_clusters
        .iter()
        .filter(|cluster| cluster.len() > 1);
    let servers: Vec<_> = multi_server_clusters.flatten().copied().collect();
    if servers.iter().all(|server| !server.is_pid_1) {
        return Ok(server_names(servers));
    }
    let advice = format!(
        "The agents of {} must all stop before any receives new data, but a rescue cannot suspend \
         an agent that runs as PID 1. Save a snapshot of each cluster. Make sure that \
         bootstrap_expect is {}. Then delete these servers' PVCs, and all of their Pods in a \
         single command. They rejoin as empty servers.",
        names(servers),
        situation.view.servers.len()
    );
    Err(Blocker::needs_operator(problem, advice))
}

/// Fails unless the server's files are accessible and survive a container restart.
pub fn require_restartable(server: &Server) -> Result<(), Blocker> {
    if server.survives_restart() && server.disk.get().is_some() {
        return Ok(());
    }
    Err(match server.disk.why_unknown() {
        Some(why) => Blocker::needs_operator(
            format!("cannot access the files of {}: {why}", server.name),
            "",
        )
        .with_timeout(SignedDuration::from_secs(30), Needs::Connectivity),
        None => Blocker::needs_operator(
            format!(
                "the data of {} would not survive a restart of its container",
                server.name
            ),
            "Save a snapshot of that server, and then give the StatefulSet a volume: \
             docs/backups.md#without-the-convene-cli",
        ),
    })
}

/// Fails if the server's disk is known to have fewer than `needed` bytes free. `why` tells the
/// operator what the space is needed for.
pub fn require_space(server: &Server, needed: u64, why: &str) -> Result<(), Blocker> {
    let free = server.disk.get().and_then(|disk| disk.free);
    let Some(free) = free.filter(|free| *free < needed) else {
        return Ok(());
    };
    let problem = format!(
        "{} has {} MB of free space, but may need up to {} MB: {why}",
        server.name,
        free / 1_000_000,
        needed.div_ceil(1_000_000)
    );
    let advice = "Free up space, and run the rescue again: docs/runbook.md#the-disk-is-full";
    Err(Blocker::needs_operator(problem, advice))
}

#[cfg(test)]
mod tests {
    use crate::fixtures::*;
    use convene_cluster::model::WriteAvailability;

    fn merge_plan(servers: &[usize], to_suspend: &[usize], source: usize) -> PlanOutcome {
        let merge_split = Action::MergeSplit {
            servers: names(servers),
            to_suspend: names(to_suspend),
            source: name(source),
        };
        Ok(vec![save(&[0, 1, 2]), merge_split])
    }

    #[test]
    fn split_cluster_is_resolved_before_anything_else() {
        assert_eq!(two_clusters().writes(), WriteAvailability::SeveralLeaders);
        for change in [
            (|view| isolate(view, &[0])) as fn(&mut View),
            |view| agent(view, 0).last_log = Some((9, 999)),
            |view| agent(view, 0).cluster_id = None,
            |view| view.servers[1].data_counts = None,
            // If both clusters are empty, the one with more servers is kept.
            |view| view.servers[1].data_counts = data_counts_of(0, 0),
        ] {
            assert_eq!(
                outcome(&changed(two_clusters(), change)),
                merge_plan(&[0], &[], 1)
            );
        }
        // Equal cluster IDs mean that old disks came back after a recovery. The empty cluster may
        // be the current one, if all KV entries were deleted since, so the operator must choose.
        let same_cluster_id = changed(two_clusters(), |view| {
            agent(view, 0).cluster_id = Some("c1".into())
        });
        assert_eq!(outcome(&same_cluster_id), Err(Needs::Operator));
    }

    #[test]
    fn split_is_merged_only_if_every_server_is_accounted_for() {
        let merges = || Ok(merge_plan(&[0], &[], 1).unwrap().split_off(1));
        let has_no_ids: ViewChange =
            |it| (0..3).for_each(|number| agent(it, number).cluster_id = None);
        #[rustfmt::skip]
        assert_plans(&two_clusters(), &[
            ("the marker would not record the merge", add_convene, &[], Err(Needs::Operator)),
            ("a crashed server may have newer data", |it| crash(it, 2, ""), &[], Err(Needs::Operator)),
            ("that data is declared lost", |it| crash(it, 2, ""), &[2], merges()),
            ("an unresponsive server may lead", |it| make_unresponsive(it, 2), &[2], Err(Needs::Operator)),
            ("an empty server is in neither cluster", |it| wipe_data(it, 2), &[], merges()),
            ("the discarded files are unreadable", |it| hide_disk(it, 0), &[], Err(Needs::Connectivity)),
            ("Connect is disabled", has_no_ids, &[], merges()),
        ]);
    }

    /// The leader was queried first, so its log looks shorter than its follower's.
    #[test]
    fn data_is_copied_from_the_leader() {
        let mut view = two_clusters();
        (1..3).for_each(|number| agent(&mut view, number).leader = Some(socket(2)));
        agent(&mut view, 1).last_log = Some((2, 101));
        assert_eq!(outcome(&view), merge_plan(&[0], &[], 2));
    }

    #[test]
    fn operator_chooses_between_two_clusters_with_data() {
        let allow_smaller = allowing(Some(Consent::LoseSmallerCluster));
        for (stray_counts, main_counts, is_stray_smaller) in [
            (data_counts_of(1, 0), data_counts_of(50, 0), true),
            (data_counts_of(0, 1), data_counts_of(50, 1), true),
            (data_counts_of(3, 0), data_counts_of(2, 50), false),
            (data_counts_of(0, 1), data_counts_of(50, 0), false),
            (data_counts_of(50, 0), data_counts_of(50, 0), false),
            (None, data_counts_of(50, 0), false),
            (data_counts_of(1, 0), None, false),
        ] {
            let mut view = two_clusters();
            (view.servers[0].data_counts, view.servers[1].data_counts) =
                (stray_counts, main_counts);
            assert_eq!(
                outcome(&view),
                Err(Needs::Operator),
                "{stray_counts:?} {main_counts:?}"
            );
            let both_choices = ["--lost=consul-0\n", "--lost=consul-1,consul-2\n"];
            assert!(
                both_choices
                    .iter()
                    .all(|flag| (advice(&view) + "\n").contains(flag))
            );
            assert_eq!(outcome_of(&view, &lost(&[0])), merge_plan(&[0], &[], 1));
            let expected = if is_stray_smaller {
                merge_plan(&[0], &[], 1)
            } else {
                Err(Needs::Operator)
            };
            assert_eq!(
                outcome_of(&view, &allow_smaller),
                expected,
                "{stray_counts:?} {main_counts:?}"
            );
        }
    }

    #[test]
    fn suspends_all_agents_of_a_cluster_before_replacing_data() {
        let (mut view, request) = (two_clusters(), lost(&[1, 2]));
        assert_eq!(outcome_of(&view, &request), merge_plan(&[1, 2], &[1, 2], 0));
        let calls = kubectl_calls(&view, &outcome_of(&view, &request).unwrap()[1]);
        let last_suspend = calls.iter().rposition(|call| call.contains("kill -STOP"));
        let first_move = calls.iter().position(|call| call.contains("mv raft "));
        assert_eq!((last_suspend, first_move), (Some(3), Some(4)));
        view.servers[2].is_pid_1 = true;
        assert_eq!(outcome_of(&view, &request), Err(Needs::Operator));
        // A single-server cluster has no peers that must be suspended first.
        view.servers[0].is_pid_1 = true;
        assert_eq!(outcome(&view), merge_plan(&[0], &[], 1));
    }

    #[test]
    fn server_that_received_a_copy_is_not_fenced() {
        let mut rescue = TestRescue::with(&leaderless(3), &lost(&[1, 2]));
        for action in merge_plan(&[1, 2], &[], 0).unwrap() {
            rescue.history.record_attempt(action, None, ago(60));
        }
        for (number, server) in rescue.view.servers.iter_mut().enumerate().skip(1) {
            // With equal logs, the lowest node ID wins. Give the copies the lowest IDs, to show
            // that the original is chosen anyway.
            (server.node_id, server.addresses) =
                (Some(format!("-{number}")), vec![ip(number + 10)]);
            server.settings.bootstraps_alone = true;
        }
        assert_eq!(rescue.outcome(), Ok(vec![force_leader(0, &[1, 2])]));
    }
}
