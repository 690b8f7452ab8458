//! Stops a rescue whose steps Consul's ACLs have denied.

use super::health::health_problems;
use super::situation::{RuleResult, Situation};
use crate::action::{Blocker, RescueStep};
use crate::token::token_advice;
use convene_cluster::model::View;

/// Fails if the cluster is unhealthy, and ACLs have denied one of the `skipped` steps. Waiting for
/// the result of such a step is pointless.
///
/// Does not fail for a token that the leader has not rejected. An empty server denies even a valid
/// token, because it has none yet, and may still join automatically.
pub fn block_on_denial(situation: &Situation, skipped: &[RescueStep]) -> RuleResult {
    let (view, history) = (situation.view, situation.history);
    let leader = view.leader().and_then(|leader| leader.agent.get());
    let lacks_token = !situation.has_token() || leader.is_some_and(|it| it.is_write_denied);
    match skipped.iter().find(|step| history.was_denied(&step.action)) {
        Some(step) if lacks_token && !health_problems(view, history).is_empty() => {
            Err(denial_blocker(view, step))
        }
        _ => Ok(Vec::new()),
    }
}

pub fn denial_blocker(view: &View, step: &RescueStep) -> Blocker {
    Blocker::needs_operator(
        format!("Consul's ACLs denied this step: {}", step.reason),
        token_advice(view),
    )
}

#[cfg(test)]
mod tests {
    use crate::fixtures::*;

    /// The third server is cut off, and ACLs have denied both attempts to join it.
    fn denied_join() -> TestRescue {
        let mut view = changed(healthy(3), |view| isolate(view, &[2]));
        agent(&mut view, 2).leader = None;
        let mut rescue = TestRescue::of(&view);
        rescue
            .succeeded(save(&[0, 1, 2]))
            .failed(join(&[2], 0), ActionErrorKind::Denied)
            .failed(join(&[2], 0), ActionErrorKind::Denied);
        rescue
    }

    #[test]
    fn denied_step_is_not_waited_for() {
        type RescueChange = fn(&mut TestRescue);
        let (stops, waits) = ((2, Needs::Operator), (180, Needs::AllServers));
        #[rustfmt::skip]
        let cases: [(_, RescueChange, _); 4] = [
            ("no token", |_| (), stops),
            ("the leader rejects the token", |it| {
                (it.request.has_token, agent(&mut it.view, 0).is_write_denied) = (true, true);
            }, stops),
            ("only that server rejects the token", |it| it.request.has_token = true, waits),
            ("another failure", |it| _ = it.failed(join(&[2], 0), ActionErrorKind::Other), waits),
        ];
        for (case, change, expected) in cases {
            let mut rescue = denied_join();
            change(&mut rescue);
            let (seconds, result) = rescue.wait();
            assert_eq!((seconds, result.unwrap_err().needs), expected, "{case}");
        }
    }

    #[test]
    fn denial_does_not_fail_a_healthy_cluster() {
        let mut rescue = denied_join();
        agent(&mut rescue.view, 2).leader = Some(socket(0));
        assert_eq!(rescue.outcome(), Ok(vec![]));
    }

    #[test]
    fn denied_step_is_retried_with_a_new_token() {
        let mut rescue = denied_join();
        agent(&mut rescue.view, 0).is_write_denied = true;
        rescue.succeeded(force_leader(0, &[1, 2]));
        assert_eq!(rescue.outcome(), Ok(vec![Action::NewToken]));
        rescue.succeeded(Action::NewToken);
        assert_eq!(rescue.outcome(), Ok(vec![join(&[2], 0)]));
    }

    #[test]
    fn secret_is_named_only_for_a_known_chart() {
        let mut rescue = denied_join();
        rescue.view.name = "consul-server".into();
        assert!(!rescue.plan().unwrap_err().advice.contains("kubectl"));
        rescue.view.objects.metadata.labels = typed(json!({"chart": "consul-helm"}));
        for advice in [
            rescue.plan().unwrap_err().advice,
            Consent::ResetAcl.advice(&rescue.view),
        ] {
            assert!(advice.contains(" get secret consul-bootstrap-acl-token "));
        }
    }
}
