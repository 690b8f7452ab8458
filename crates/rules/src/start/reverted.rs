//! Detects an older copy of the data on the server's own PVC, as after a reverted VolumeSnapshot.
//! Such a server has forgotten writes that it acknowledged, so its vote could elect a leader that
//! lacks them.
//!
//! A ready server records its last log position in the marker. Data that ends before that position
//! is *reverted*. If there is a leader, its Raft data is treated as stale. Without one, the server
//! waits while another Pod may have the lost writes. Otherwise it starts with a warning, so that
//! all volumes can be reverted together.
//!
//! If those Pods are all running, but too few to elect a leader, just enough reverted servers start
//! to complete a quorum. A candidate then needs every vote, so the newest log wins. The first ones to
//! record their start in the marker take those votes.
//!
//! The rule must not apply:
//!
//! - on another PVC, with another node ID, or after a recovery has replaced the cluster ID;
//! - with `peers.json`, or if the log is missing or unreadable;
//! - if an agent was started on this volume after the position was recorded. Every start deletes the
//!   position, but not without the Kubernetes API, and not after a rollback of convene.

use super::{Decision, StartFacts, StartPlan, is_superseded, wait, with_stale_data};
use crate::discovery::{Peer, PeerStatus, PeerView};
use convene_consul::LogPosition;
use convene_consul::quorum::is_majority;
use convene_kubernetes::stateful_set::Ordinal;
use convene_report::{Failure, Reason};
use std::time::Duration;

/// How long to wait for an agent that runs, but cannot be queried. If convene lacks its TLS files,
/// it would never see a leader there.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the position that the volume's data must reach, if the rule applies.
pub fn recorded_position(facts: &StartFacts<'_>) -> Option<LogPosition> {
    let marker = facts.marker.marker()?;
    let log = marker.logs.get(facts.pod_name)?;
    let applies = facts.volume.has_data
        && !facts.volume.has_peers_json
        && marker.ids.contains(&log.cluster_id)
        && facts.volume.node_id.as_ref() == Some(&log.node_id)
        && facts.claim_uid == Some(&log.claim_uid)
        && facts.last_run_unix <= Some(log.recorded_unix);
    applies.then_some(log.position)
}

/// Whether the volume's data ends before its recorded position.
pub fn is_reverted(facts: &StartFacts<'_>) -> bool {
    let positions = facts.last_position.zip(recorded_position(facts));
    positions.is_some_and(|(last, recorded)| last < recorded)
}

/// Whether the marker should tell the other servers not to wait for this one, because it lacks its
/// latest writes too. Data that is stale for another reason counts, since it cannot start either.
pub fn must_announce(facts: &StartFacts<'_>) -> bool {
    let marker = facts.marker.marker();
    (is_reverted(facts) || facts.volume.has_data && is_superseded(facts))
        && facts.discovery.leader().is_none()
        && marker.is_some_and(|marker| !marker.reverted.contains(facts.pod_name))
}

/// Returns `None` if the server starts with its data.
pub(super) fn decide(facts: &StartFacts<'_>) -> Option<Decision> {
    if !is_reverted(facts) {
        return None;
    }
    if facts.discovery.leader().is_some() {
        return Some(with_stale_data(facts));
    }
    let obstacle = match other_pods(facts) {
        None => "the StatefulSet's other Pods cannot be listed".to_owned(),
        Some(_) if quorum_to_complete(facts).is_some() => return None,
        Some(pods) => {
            let holders = pods.into_iter().filter(|pod| may_have_writes(facts, pod));
            let pod = holders.min_by_key(|pod| pod.is_running())?;
            format!("{} may have them, and {}", pod.name, pod.status)
        }
    };
    let message = format!(
        "waiting until the cluster has a leader. {}. But {obstacle}. Start any server that is \
         down. If it cannot return, see docs/recovery.md#a-reverted-volume",
        describe(facts)?
    );
    Some(wait(Reason::VolumeOutdated, message))
}

/// Whether another reverted server could complete the same quorum concurrently. Both together could
/// outvote the server with the writes, so only the one that wins the marker write may start.
pub(super) fn competes_for_vote(facts: &StartFacts<'_>) -> bool {
    let mut pods = other_pods(facts).into_iter().flatten();
    is_reverted(facts)
        && quorum_to_complete(facts).is_some()
        && pods.any(|pod| is_marked_reverted(facts, pod))
}

/// Returns the warning for a start that accepts the loss of the writes.
pub fn warning(facts: &StartFacts<'_>, start: StartPlan) -> Option<Failure> {
    if start.archive || !is_reverted(facts) || only_peer_has_all_writes(facts) {
        return None;
    }
    let message = format!(
        "{}. The server starts with that data, so the cluster may continue without those writes",
        describe(facts)?
    );
    Some(Failure::new(Reason::DataLost, message))
}

fn describe(facts: &StartFacts<'_>) -> Option<String> {
    let ((term, index), (recorded_term, recorded_index)) =
        facts.last_position.zip(recorded_position(facts))?;
    Some(format!(
        "This volume was reverted to an older copy, and lacks acknowledged writes: its data ends at \
         term {term} and index {index}, but had reached term {recorded_term} and index \
         {recorded_index}"
    ))
}

/// Returns the StatefulSet's other Pods, or `None` if they are unknown.
fn other_pods<'a>(facts: &'a StartFacts<'_>) -> Option<Vec<&'a Peer>> {
    let discovery = [&facts.discovery, &facts.siblings]
        .into_iter()
        .find(|discovery| discovery.replicas.is_some())?;
    let is_sibling = |peer: &&Peer| {
        Ordinal::of_pod(&peer.name)
            .is_some_and(|pod| Some(&*pod.stateful_set) == facts.identity.stateful_set)
    };
    Some(discovery.peers.iter().filter(is_sibling).collect())
}

fn is_marked_reverted(facts: &StartFacts<'_>, pod: &Peer) -> bool {
    let marker = facts.marker.marker();
    marker.is_some_and(|marker| marker.reverted.contains(&pod.name))
}

/// Whether a Pod's agent runs, or may start at any moment: every start deletes the Pod's position.
fn has_started(facts: &StartFacts<'_>, pod: &Peer) -> bool {
    let marker = facts.marker.marker();
    let has_position = marker.is_some_and(|marker| marker.logs.contains_key(&pod.name));
    pod.is_running() || is_marked_reverted(facts, pod) && !has_position
}

fn may_have_writes(facts: &StartFacts<'_>, pod: &Peer) -> bool {
    match &pod.status {
        _ if is_marked_reverted(facts, pod) => false,
        PeerStatus::InCluster(view) => {
            view.last_log.is_none() || view.last_log >= recorded_position(facts)
        }
        PeerStatus::Empty | PeerStatus::Uninitialized => false,
        PeerStatus::Stalled(_) | PeerStatus::TlsFailed(_) => facts.waited < QUERY_TIMEOUT,
        _ => true,
    }
}

/// Returns the view of a server with the lost writes, if every Pod that may have them is running,
/// and this server's vote is needed for their quorum.
fn quorum_to_complete<'a>(facts: &'a StartFacts<'_>) -> Option<&'a PeerView> {
    let pods = other_pods(facts)?;
    let holders = pods.iter().filter(|pod| may_have_writes(facts, pod));
    let views: Vec<&PeerView> = holders
        .map(|pod| pod.view().filter(|view| view.last_log.is_some()))
        .collect::<Option<_>>()?;
    let votes = pods.iter().filter(|pod| has_started(facts, pod)).count();
    let view = views.into_iter().max_by_key(|view| view.last_log)?;
    // A Raft peer outside the StatefulSet may have a newer log.
    let are_all_known = view.raft_peers.len() <= 1 + pods.len();
    (are_all_known && !is_majority(votes, view.possible_voters().len())).then_some(view)
}

/// Whether the other one of two servers has the writes. It has all of them, since both are needed
/// for a quorum.
fn only_peer_has_all_writes(facts: &StartFacts<'_>) -> bool {
    quorum_to_complete(facts).is_some_and(|view| view.raft_peers.len() == 2)
}
