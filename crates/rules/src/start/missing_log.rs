//! Decides for a server that has no Raft log, but still has a snapshot or WAL segments: its
//! *leftovers*. An operator may have deleted the log, as public advice for a corrupt one suggests.
//!
//! Such a server has forgotten its votes, so it joins a running cluster as an empty server, and
//! archives its leftovers. But if no peer is in a cluster, they may be the only copy of the data.
//! This rule then [replaces] the `Bootstrap` rule, and the wait `ClusterMarkerExists`.
//!
//! A single server starts on its snapshot, as with plain Consul. That must not happen:
//!
//! - if another server may have newer data: more are expected, one responds, or the state file or
//!   the marker lists one;
//! - unless the snapshot lists this server's node ID as the only voter;
//! - if a WAL segment has entries, which the operator may still be able to save;
//! - if the data is stale.
//!
//! The server then waits, and leaves its files in place.

use super::{
    Decision, Expect, Rule, StartFacts, StartPlan, is_stale, must_defer_to_first_pod, wait,
    with_stale_data,
};
use crate::cluster::marker::is_claim_of;
use crate::discovery::Peer;
use convene_consul::raft_files::{LeftoverSnapshot, LeftoverWal, Leftovers};
use convene_report::Reason;

/// Whether this rule replaces a start. A server that only joins has to start without having found a
/// cluster if its agent may be the only one that can.
pub fn replaces(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    start.rule == Rule::Bootstrap && (start.bootstrap_expect.is_some() || !facts.may_miss_cluster())
}

pub(super) fn decide(facts: &StartFacts<'_>, leftovers: &Leftovers) -> Decision {
    if is_stale(facts) {
        return with_stale_data(facts);
    }
    match &leftovers.snapshot {
        Some(snapshot)
            if leftovers.wal.is_none()
                && is_single_server(facts)
                && is_only_voter(facts, snapshot) =>
        {
            Decision::Start(Rule::Snapshot.start())
        }
        _ => wait(Reason::RaftLogMissing, describe(facts, leftovers)),
    }
}

/// Returns the leftovers if this start keeps them, together with the node ID. The server then gets
/// an empty log, and starts like one with data.
///
/// A forced start keeps them in any wait, because the wait can change before convene finds the
/// operator's file.
pub fn kept_leftovers<'a>(facts: &'a StartFacts<'_>, start: StartPlan) -> Option<&'a Leftovers> {
    let are_kept = match start.rule {
        Rule::Snapshot => true,
        Rule::StartNow => !facts.discovery.has_cluster() && !is_stale(facts),
        _ => false,
    };
    facts.leftovers.as_ref().filter(|_| are_kept)
}

/// Returns the node ID on the volume, if the snapshot lists it. Peers that have just started cannot
/// report this server's ID, because they don't know its name yet.
pub(super) fn node_id_in_snapshot<'a>(facts: &'a StartFacts<'_>) -> Option<&'a String> {
    let peers = &facts.leftovers.as_ref()?.snapshot.as_ref()?.peers;
    let id = facts.volume.node_id.as_ref()?;
    peers.iter().any(|peer| peer.id == *id).then_some(id)
}

/// Whether the cluster has one server, and nothing shows that it had more after the snapshot.
fn is_single_server(facts: &StartFacts<'_>) -> bool {
    let last_peers = facts.state().and_then(|state| state.raft_peers.as_ref());
    let mut claims = facts.marker.marker().into_iter().flat_map(|it| &it.owners);
    facts.expect == Expect::Servers(1)
        && !must_defer_to_first_pod(facts)
        && !facts.discovery.peers.iter().any(Peer::responds)
        && last_peers.is_none_or(|peers| peers.len() == 1)
        && claims.all(|claim| is_claim_of(claim, facts.pod_name))
}

fn is_only_voter(facts: &StartFacts<'_>, snapshot: &LeftoverSnapshot) -> bool {
    let voters: Vec<_> = snapshot.peers.iter().filter(|peer| peer.voter).collect();
    matches!(voters[..], [voter] if facts.volume.node_id.as_ref() == Some(&voter.id))
}

/// Describes what the volume has left. The step that loses the least comes first.
fn describe(facts: &StartFacts<'_>, leftovers: &Leftovers) -> String {
    let wal = match leftovers.wal {
        None => "",
        Some(LeftoverWal::Hidden) => {
            " But raft/wal has entries, which Consul ignores because of the empty file \
             raft/raft.db. Delete that file, unless the WAL predates a switch to BoltDB."
        }
        Some(LeftoverWal::WithoutMeta) => {
            " But raft/wal has entries without their wal-meta.db. First try to save them with \
             archive-to-snapshot.sh."
        }
    };
    let snapshot = match &leftovers.snapshot {
        Some(snapshot) => describe_snapshot(facts, snapshot),
        None => "There is no snapshot".to_owned(),
    };
    format!(
        "waiting for another server to start with the cluster's data. This volume has no Raft \
         log.{wal} {snapshot}. To discard the data instead, rename the directory raft on each \
         server. See docs/runbook.md#the-raft-log-is-missing"
    )
}

fn describe_snapshot(facts: &StartFacts<'_>, snapshot: &LeftoverSnapshot) -> String {
    let (_, index) = snapshot.position;
    let mut voters = snapshot.peers.iter().filter(|peer| peer.voter);
    let advice = if voters.any(|voter| facts.volume.node_id.as_ref() == Some(&voter.id)) {
        "first create convene/start-now on the server with the highest index"
    } else {
        "choose the server with the highest index. This one cannot be elected, because its \
         snapshot does not list it as a voter, so prefer one with the same index that is listed. \
         If there is none, create convene/start-now, and then run `convene recover` on that server"
    };
    format!(
        "There is a snapshot at index {index}. If no server has a log, continue with the newest \
         snapshot: {advice}"
    )
}
