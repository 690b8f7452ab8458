//! What must hold before a recovery. Pure functions of the facts.

use super::facts::{OtherLeader, RecoveryFacts};
use super::others::{DataStatus, Other};
use crate::server::peers::Discovery;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::newest;

/// Whether a precondition holds.
#[derive(Debug)]
pub enum Answer {
    /// These facts show that it holds.
    Yes(String),
    /// This is wrong, and this is how to fix it.
    No(String),
}

/// A precondition's stable name, and whether it holds.
type Precondition = (&'static str, Answer);

pub fn all_hold(answers: &[Precondition]) -> bool {
    answers
        .iter()
        .all(|(_, answer)| matches!(answer, Answer::Yes(_)))
}

/// Prints the preconditions, and returns whether all of them hold.
pub fn tell_all(answers: &[Precondition], tell: &impl Fn(String)) -> bool {
    for (number, (precondition, answer)) in (1..).zip(answers) {
        tell(match answer {
            Answer::Yes(facts) => format!("{number}. {precondition}: yes, {facts}"),
            Answer::No(fix) => format!("{number}. {precondition}: NO, {fix}"),
        });
    }
    all_hold(answers)
}

pub fn preconditions(facts: &RecoveryFacts) -> Vec<Precondition> {
    let servers = facts.this.raft_peers.len();
    if servers == 0 {
        // convene saves the names of the others a while after the server has become ready.
        let fix = if facts.has_data {
            "this volume has data, but does not say which other servers the cluster has: start \
             this server, and run `convene recover` in its own container"
        } else {
            "this server was never part of a cluster: run `convene recover` on a server that has \
             data. If no server has data, a new cluster forms without a recovery"
        };
        return vec![("ClusterData", Answer::No(fix.to_owned()))];
    }
    vec![
        (
            "ClusterData",
            Answer::Yes(format!(
                "this volume has the data of a cluster of {servers} servers"
            )),
        ),
        ("NoLeader", no_leader(facts)),
        ("OthersKnown", others_known(&facts.others)),
        ("QuorumLost", quorum_lost(facts)),
        ("LatestData", latest_data(facts)),
    ]
}

fn no_leader(facts: &RecoveryFacts) -> Answer {
    let mut views = facts.discovery.in_cluster();
    let reported = views.find_map(|(peer, view)| Some((&peer.name, view.leader?)));
    let problem = match (facts.leader, reported, &facts.other_leader) {
        (Some(leader), ..) => format!("this server sees leader {leader} again"),
        (None, Some((_, leader)), OtherLeader::OfThisCluster) => {
            format!(
                "there is a cluster with the leader {leader}: restart this server to join that \
                 cluster"
            )
        }
        (None, Some((_, leader)), OtherLeader::OfAnotherCluster) => format!(
            "{leader} leads a cluster that may be another one. Do not restart this server: it \
             could join that cluster, and lose its own data. First save the data of both servers"
        ),
        (None, Some((peer, leader)), OtherLeader::Unconfirmed) => format!(
            "{peer} sees the leader {leader}, which may have just failed: try again in 10 s"
        ),
        (None, None, _) => return others_found(&facts.discovery),
    };
    Answer::No(problem)
}

pub fn others_found(discovery: &Discovery) -> Answer {
    match discovery.failures.first() {
        Some(failure) => Answer::No(format!("could not find the other servers: {failure}")),
        None => Answer::Yes("no other server sees a leader".to_owned()),
    }
}

fn describe(Other { name, data, .. }: &Other) -> String {
    match data {
        DataStatus::Remains(_) => format!("{name} still has its data"),
        DataStatus::Lost => format!("{name} has permanently lost its data"),
        DataStatus::GivenUp { claim } => format!(
            "{name} has permanently lost its data, according to --stopped. But its \
             PersistentVolumeClaim {claim} still exists: if it has data, start that server \
             instead, or you lose the writes that only it has"
        ),
        DataStatus::Unclear(problem) => format!("{name} {problem}"),
    }
}

fn others_known(others: &[Other]) -> Answer {
    let text = others.iter().map(describe).collect::<Vec<_>>().join("; ");
    let is_unclear = others
        .iter()
        .any(|other| matches!(other.data, DataStatus::Unclear(_)));
    if is_unclear {
        Answer::No(text)
    } else {
        Answer::Yes(text)
    }
}

fn quorum_lost(facts: &RecoveryFacts) -> Answer {
    let voters = facts
        .this
        .raft_peers
        .iter()
        .filter(|peer| peer.voter)
        .count();
    let lost = facts
        .others
        .iter()
        .filter(|other| other.voter && !other.remains())
        .count();
    let text = format!("{} of {voters} voters still have their data", voters - lost);
    if is_majority(voters - lost, voters) {
        Answer::No(format!(
            "{text}, which is enough to elect a leader without a recovery. To see why there is no \
             leader, read the logs of these servers"
        ))
    } else {
        Answer::Yes(text)
    }
}

fn latest_data(facts: &RecoveryFacts) -> Answer {
    for Other { name, id, data, .. } in &facts.others {
        let DataStatus::Remains(theirs) = data else {
            continue;
        };
        let own = (facts.this.log_end, &facts.this.node_id);
        match newest(&[(*theirs, id), own], |log| log) {
            Some(newest) if newest == own => {}
            Some(_) => {
                return Answer::No(format!(
                    "{name} has newer data, or the same data: run `convene recover` on that server"
                ));
            }
            None => {
                return Answer::No(format!(
                    "cannot compare this server's data with the data of {name}: the agents of both \
                     servers must run, and the token needs agent:read"
                ));
            }
        }
    }
    Answer::Yes("no other server has more data".to_owned())
}
