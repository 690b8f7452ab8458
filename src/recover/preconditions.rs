//! What must hold before a recovery. Pure functions of the facts.

use super::facts::{OtherLeader, RecoveryFacts};
use super::others::{Fate, Other};
use crate::server::peers::Discovery;
use convene_consul::quorum::is_majority;
use convene_consul::survivors::newest;

/// A precondition's stable name, with the facts that show that it holds, or with what is wrong and
/// how to fix it.
type Answer = (&'static str, Result<String, String>);

pub fn all_hold(answers: &[Answer]) -> bool {
    answers.iter().all(|(_, answer)| answer.is_ok())
}

/// Prints the preconditions, and returns whether all of them hold.
pub fn tell_all(answers: &[Answer], tell: &impl Fn(String)) -> bool {
    for (number, (precondition, answer)) in (1..).zip(answers) {
        tell(match answer {
            Ok(facts) => format!("{number}. {precondition}: yes, {facts}"),
            Err(fix) => format!("{number}. {precondition}: NO, {fix}"),
        });
    }
    all_hold(answers)
}

pub fn preconditions(facts: &RecoveryFacts) -> Vec<Answer> {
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
        return vec![("ClusterData", Err(fix.to_owned()))];
    }
    vec![
        (
            "ClusterData",
            Ok(format!(
                "this volume has the data of a cluster of {servers} servers"
            )),
        ),
        ("NoLeader", no_leader(facts)),
        ("OthersKnown", others_known(&facts.others)),
        ("QuorumLost", quorum_lost(facts)),
        ("LatestData", latest_data(facts)),
    ]
}

fn no_leader(facts: &RecoveryFacts) -> Result<String, String> {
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
    Err(problem)
}

pub fn others_found(discovery: &Discovery) -> Result<String, String> {
    match discovery.failures.first() {
        Some(failure) => Err(format!("could not find the other servers: {failure}")),
        None => Ok("no other server sees a leader".to_owned()),
    }
}

fn describe(Other { name, fate, .. }: &Other) -> String {
    match fate {
        Fate::Remains(_) => format!("{name} still has its data"),
        Fate::Gone => format!("{name} has permanently lost its data"),
        Fate::GivenUp { claim } => format!(
            "{name} has permanently lost its data, according to --stopped. But its \
             PersistentVolumeClaim {claim} still exists: if it has data, start that server \
             instead, or you lose the writes that only it has"
        ),
        Fate::Unclear(problem) => format!("{name} {problem}"),
    }
}

fn others_known(others: &[Other]) -> Result<String, String> {
    let text = others.iter().map(describe).collect::<Vec<_>>().join("; ");
    let is_unclear = others
        .iter()
        .any(|other| matches!(other.fate, Fate::Unclear(_)));
    if is_unclear { Err(text) } else { Ok(text) }
}

fn quorum_lost(facts: &RecoveryFacts) -> Result<String, String> {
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
        Err(format!(
            "{text}, which is enough to elect a leader without a recovery. To see why there is no \
             leader, read the logs of these servers"
        ))
    } else {
        Ok(text)
    }
}

fn latest_data(facts: &RecoveryFacts) -> Result<String, String> {
    for Other { name, id, fate, .. } in &facts.others {
        let Fate::Remains(theirs) = fate else {
            continue;
        };
        let own = (facts.this.log_end, &facts.this.node_id);
        match newest(&[(*theirs, id), own], |log| log) {
            Some(newest) if newest == own => {}
            Some(_) => {
                return Err(format!(
                    "{name} has newer data, or the same data: run `convene recover` on that server"
                ));
            }
            None => {
                return Err(format!(
                    "cannot compare this server's data with the data of {name}: the agents of both \
                     servers must run, and the token needs agent:read"
                ));
            }
        }
    }
    Ok("no other server has more data".to_owned())
}
