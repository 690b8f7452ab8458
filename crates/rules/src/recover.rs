//! The preconditions for a recovery, as pure functions of the gathered facts.

pub mod facts;

use crate::discovery::Discovery;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::newest;
use facts::{DataStatus, OtherLeader, OtherServer, RecoveryFacts};

/// The result of checking a precondition.
#[derive(Debug)]
pub enum PreconditionResult {
    /// Met. Holds the evidence.
    Met(String),
    /// Not met. Holds the problem and its fix.
    Unmet(String),
}

/// A precondition's stable name and its result.
type Precondition = (&'static str, PreconditionResult);

pub fn all_met(results: &[Precondition]) -> bool {
    results
        .iter()
        .all(|(_, result)| matches!(result, PreconditionResult::Met(_)))
}

/// Returns a numbered line for each precondition.
pub fn describe(results: &[Precondition]) -> String {
    (1..)
        .zip(results)
        .map(|(number, (name, result))| match result {
            PreconditionResult::Met(evidence) => format!("{number}. {name}: yes, {evidence}"),
            PreconditionResult::Unmet(fix) => format!("{number}. {name}: NO, {fix}"),
        })
        .collect::<Vec<_>>()
        .join("\n")
}

/// Evaluates all preconditions, in the order in which they are printed.
pub fn preconditions(facts: &RecoveryFacts) -> Vec<Precondition> {
    let server_count = facts.this_server.raft_peers.len();
    if server_count == 0 {
        // convene persists the peer list only some time after the server becomes ready, so a volume
        // can have data but no peer list.
        let fix = if facts.was_in_cluster {
            "this volume has data but no record of the other servers: start this server, and run \
             `convene recover` in its own container"
        } else {
            "this server was never part of a cluster: run `convene recover` on a server that has \
             data. If no server has data, a new cluster forms without a recovery"
        };
        return vec![("ClusterData", PreconditionResult::Unmet(fix.to_owned()))];
    }
    vec![
        (
            "ClusterData",
            PreconditionResult::Met(format!(
                "this volume has data from a cluster of {server_count} servers"
            )),
        ),
        ("NoLeader", check_no_leader(facts)),
        ("OthersKnown", check_others_known(&facts.others)),
        ("QuorumLost", check_quorum_lost(facts)),
        ("LatestData", check_latest_data(facts)),
    ]
}

fn check_no_leader(facts: &RecoveryFacts) -> PreconditionResult {
    let mut views = facts.discovery.peers_with_cluster();
    let peer_and_leader = views.find_map(|(peer, view)| Some((&peer.name, view.leader?)));
    let problem = match (facts.leader, peer_and_leader, &facts.other_leader) {
        (Some(leader), ..) => format!("this server reports leader {leader} again"),
        (None, Some((_, leader)), OtherLeader::OfThisCluster) => {
            format!("this cluster has a leader at {leader}: restart this server to rejoin it")
        }
        (None, Some((_, leader)), OtherLeader::OfAnotherCluster) => format!(
            "{leader} leads what may be a different cluster. Do not restart this server: it could \
             join that cluster and lose its own data. Back up both servers first"
        ),
        (None, Some((peer, leader)), OtherLeader::Unconfirmed) => {
            format!("{peer} reports leader {leader}, which may have just failed: try again in 10 s")
        }
        (None, None, _) => return no_leader_if_discovery_succeeded(&facts.discovery),
    };
    PreconditionResult::Unmet(problem)
}

/// The `NoLeader` result when no server reports a leader. It is met only if discovery succeeded,
/// because an undiscovered server could be the leader.
pub fn no_leader_if_discovery_succeeded(discovery: &Discovery) -> PreconditionResult {
    match discovery.failures.first() {
        Some(failure) => {
            PreconditionResult::Unmet(format!("could not find the other servers: {failure}"))
        }
        None => PreconditionResult::Met("no other server reports a leader".to_owned()),
    }
}

fn describe_data_status(OtherServer { name, data, .. }: &OtherServer) -> String {
    match data {
        DataStatus::Intact(_) => format!("{name} still has its data"),
        DataStatus::Lost => format!("{name} has permanently lost its data"),
        DataStatus::DeclaredLost { claim } => format!(
            "{name} is declared lost by --lost, but its PersistentVolumeClaim {claim} still \
             exists: if it has data, start that server instead, or you lose the writes that exist \
             only there"
        ),
        DataStatus::Unverified(problem) => format!("{name} {problem}"),
    }
}

fn check_others_known(others: &[OtherServer]) -> PreconditionResult {
    let text = others
        .iter()
        .map(describe_data_status)
        .collect::<Vec<_>>()
        .join("; ");
    let has_unverified_server = others
        .iter()
        .any(|other| matches!(other.data, DataStatus::Unverified(_)));
    if has_unverified_server {
        PreconditionResult::Unmet(text)
    } else {
        PreconditionResult::Met(text)
    }
}

fn check_quorum_lost(facts: &RecoveryFacts) -> PreconditionResult {
    let voter_count = facts
        .this_server
        .raft_peers
        .iter()
        .filter(|peer| peer.voter)
        .count();
    let lost_count = facts
        .others
        .iter()
        .filter(|other| other.voter && !other.is_intact())
        .count();
    let text = format!(
        "{} of {voter_count} voters still have their data",
        voter_count - lost_count
    );
    if is_majority(voter_count - lost_count, voter_count) {
        PreconditionResult::Unmet(format!(
            "{text}, which is enough to elect a leader without a recovery. Check their logs to \
             find out why there is none"
        ))
    } else {
        PreconditionResult::Met(text)
    }
}

fn check_latest_data(facts: &RecoveryFacts) -> PreconditionResult {
    for OtherServer { name, id, data, .. } in &facts.others {
        let DataStatus::Intact(other_last_log) = data else {
            continue;
        };
        // The node ID breaks ties, so that only one of two servers with equal logs may recover.
        let own_log = (facts.this_server.last_log, &facts.this_server.node_id);
        match newest(&[(*other_last_log, id), own_log], |log| log) {
            Some(newest) if newest == own_log => {}
            Some(_) => {
                return PreconditionResult::Unmet(format!(
                    "{name} has the same or newer data: run `convene recover` on that server"
                ));
            }
            None => {
                return PreconditionResult::Unmet(format!(
                    "cannot compare this server's Raft log with that of {name}: both agents must \
                     be running. If they are, one has only a snapshot: compare last_log_index and \
                     last_snapshot_index in `consul info`, then stop the server that is behind and \
                     add it to --lost"
                ));
            }
        }
    }
    PreconditionResult::Met("no other server has newer data".to_owned())
}

#[cfg(test)]
mod tests;
