//! Decides what must be recorded before a start.

use super::{Decision, Rule, StartFacts, StartPlan, decide, inherits_vote, reverted, wait};
use crate::cluster::marker::MarkerStatus;
use convene_report::Reason;

/// Whether an empty server takes part in the next election.
pub fn votes(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    match start.rule {
        Rule::Vote | Rule::Bootstrap => true,
        Rule::StartNow => start.bootstrap_expect.is_some() || inherits_vote(facts),
        _ => false,
    }
}

/// Whether an empty volume may still have the node ID of earlier data, as when only its `raft`
/// directory was removed, and must give it up. With that ID, this server would make the volumes of
/// [its earlier cluster](super::other_cluster) look like those of its new one.
///
/// A marker assigns a new ID anyway. A server that takes its predecessor's vote needs the old ID, and
/// one that has never been in a cluster may have an ID that the user has chosen.
pub fn abandons_node_id(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    let was_in_cluster = facts.state().is_some_and(|state| state.in_cluster);
    (matches!(start.rule, Rule::Join | Rule::Bootstrap) || start.bootstrap_expect.is_some())
        && !facts.volume.has_data
        && facts.marker == MarkerStatus::Unused
        && (was_in_cluster || facts.other_cluster_record.is_some())
}

/// Whether a server that gives up its Raft data keeps its gossip keyring, tokens and services, as it
/// would with plain Consul. That is so if it only [abandons its node ID](abandons_node_id), or its
/// volume was [reverted] within the same cluster. Those of other stale data or another cluster must go.
pub fn keeps_agent_state(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    if start.archive {
        start.rule == Rule::OldData && reverted::is_reverted(facts)
    } else {
        abandons_node_id(start, facts) && facts.other_cluster_record.is_none()
    }
}

/// Whether the marker must be written before the agent may start. False if the operator forced the
/// start, or if the server keeps its data, unless that is [reverted] and competes for a vote.
pub fn requires_marker_write(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    (start.archive || !facts.volume.has_data || reverted::competes_for_vote(facts))
        && start.rule != Rule::StartNow
}

/// Revalidates a start against a marker that changed after the decision. A different kind of start
/// would need fresh responses from the peers, so it becomes a wait.
pub fn recheck(start: StartPlan, facts: &StartFacts<'_>) -> Decision {
    match &facts.marker {
        MarkerStatus::Present(_) => match decide(facts) {
            Decision::Start(other) if other != start => wait(
                Reason::ClusterMarkerExists,
                "a cluster has formed in the meantime",
            ),
            decision => decision,
        },
        MarkerStatus::Unreadable(why) => wait(Reason::ClusterMarkerUnreadable, why),
        MarkerStatus::Unused => wait(
            Reason::ClusterMarkerUnreadable,
            "the cluster marker is no longer available to this server",
        ),
    }
}
