//! Decides what must be recorded before a start.

use super::{Decision, Rule, StartFacts, StartPlan, decide, inherits_vote, wait};
use crate::cluster::marker::MarkerStatus;
use convene_report::Reason;

/// Whether an empty server takes part in the next election.
pub fn votes(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    match start.rule {
        Rule::Vote | Rule::Bootstrap => true,
        Rule::StartNow => inherits_vote(facts),
        _ => false,
    }
}

/// Whether the marker must be written before the agent may start. False if the server keeps its
/// data, or if the operator forced the start.
pub fn requires_marker_write(start: StartPlan, facts: &StartFacts<'_>) -> bool {
    (start.archive || !facts.volume.has_data) && start.rule != Rule::StartNow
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
