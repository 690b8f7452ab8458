//! The rule that stops a rescue while a server waits with the data of another cluster.

use super::situation::{RuleResult, Situation, server_names};
use crate::action::{Blocker, Needs};
use convene_cluster::invocation::rescue_command;
use convene_report::Reason;
use k8s_openapi::jiff::SignedDuration;

/// How long the report of a wait can outlast it, while the agent starts.
const REPORT_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// Leaves the choice between the two clusters to the operator, because the waiting server may be the
/// one with the live data. Does not apply to a server that was declared lost, which a later rule
/// empties.
pub fn block_on_other_cluster(situation: &Situation) -> RuleResult {
    let waiting = server_names(situation.view.servers.iter().filter(|server| {
        server.is_waiting_for(Reason::VolumeOfAnotherCluster)
            && !server.is_empty()
            && !situation.is_declared_lost(server)
    }));
    if waiting.is_empty() {
        return Ok(Vec::new());
    }
    let problem = format!(
        "these servers wait, because they have the data of another cluster: {}",
        waiting.join(", ")
    );
    let advice = format!(
        "Only you can decide which data to keep: see docs/recovery.md#a-volume-of-another-cluster\n\
         To keep the data of the other servers instead of theirs:\n   {} --lost={}",
        rescue_command(situation.view),
        waiting.join(",")
    );
    Err(Blocker::needs_operator(problem, advice).with_timeout(REPORT_DELAY, Needs::Operator))
}

#[cfg(test)]
mod tests {
    use crate::fixtures::*;

    /// One live server, which was scaled to three onto the volumes of an earlier cluster.
    fn leftover_volumes() -> View {
        let mut view = healthy(3);
        add_convene(&mut view);
        if let Known::Is(agent) = &mut view.servers[0].agent {
            set_voters(agent, &[0]);
        }
        for number in [1, 2] {
            make_unresponsive(&mut view, number);
            let server = &mut view.servers[number];
            server.is_ready = false;
            server.probe_failure = Some("VolumeOfAnotherCluster: waiting".to_owned());
        }
        view
    }

    #[test]
    fn only_the_operator_gives_up_the_data_of_another_cluster() {
        let view = leftover_volumes();
        assert_eq!(gives_up(view.clone()), (10, Needs::Operator));
        assert!(advice(&view).ends_with(&format!("--lost={},{}", name(1), name(2))));
        assert_eq!(outcome_of(&view, &lost(&[1])), Err(Needs::Operator));
        let plan = vec![save(&[0, 1, 2]), move_aside(1), move_aside(2)];
        assert_eq!(outcome_of(&view, &lost(&[1, 2])), Ok(plan));
    }
}
