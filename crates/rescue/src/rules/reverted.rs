//! Stops the rescue if its change to the StatefulSet was reverted. Reapplying the change would only
//! recreate more Pods.

use super::rollout::template_with_corrected_expect;
use super::situation::{RuleResult, Situation};
use crate::action::{Action, Blocker};
use crate::gitops::GitOpsController;

pub fn block_on_reverted_change(situation: &Situation) -> RuleResult {
    let Some(change) = reverted_change(situation) else {
        return Ok(Vec::new());
    };
    let controller = GitOpsController::of(situation.view);
    let changed_by = controller.map_or("a user or controller", |controller| controller.name());
    Err(Blocker::needs_operator(
        format!("{changed_by} changed the StatefulSet again after this rescue had {change}"),
        "Make the same change in your manifest, or pause the tool that applies it. Then run the \
         rescue again.",
    ))
}

/// Describes the change made by this run that is no longer in the StatefulSet, if any.
fn reverted_change(situation: &Situation) -> Option<String> {
    let (view, rollout) = (situation.view, &situation.view.rollout);
    let scaled_to = situation.history.successes().rev().find_map(|it| match it {
        Action::Scale(replicas) => Some(*replicas),
        _ => None,
    });
    if let Some(replicas) = scaled_to.filter(|count| *count as usize != view.servers.len()) {
        return Some(format!("set its replicas to {replicas}"));
    }
    let last_template_change = situation
        .history
        .successes()
        .rfind(|action| matches!(action, Action::RollBack { .. } | Action::FixBootstrapExpect))?;
    if let Action::RollBack { from, .. } = last_template_change {
        // Every template change increments the revision number. The rollback itself created the
        // revision after `from`, so a higher number is someone else's change.
        let newest_revision = rollout.numbers.get(rollout.newest.as_ref()?)?;
        return (*newest_revision > from + 1).then(|| "rolled back its last change".to_owned());
    }
    template_with_corrected_expect(view).map(|_| "corrected bootstrap_expect".to_owned())
}

#[cfg(test)]
mod tests {
    use crate::fixtures::*;

    #[test]
    fn reverted_change_is_not_reapplied() {
        let outcome_after =
            |view: &View, action| TestRescue::of(view).succeeded(action).outcome().map(drop);
        let scaled = changed(leaderless(3), |view| scale(view, 1));
        assert_eq!(
            outcome_after(&scaled, Action::Scale(3)),
            Err(Needs::Operator)
        );
        assert_eq!(outcome_after(&scaled, Action::Scale(1)), Ok(()));
        let mut view = healthy(3);
        for (newest_revision, expected) in [(2, Ok(())), (3, Ok(())), (4, Err(Needs::Operator))] {
            view.rollout.numbers.insert("new".into(), newest_revision);
            assert_eq!(outcome_after(&view, roll_back(&[2])), expected);
        }
        assert_eq!(outcome_after(&view, Action::FixBootstrapExpect), Ok(()));
        set_expect_of_one(&mut view);
        assert_eq!(outcome_after(&view, save(&[0])), Ok(()));
        assert_eq!(
            outcome_after(&view, Action::FixBootstrapExpect),
            Err(Needs::Operator)
        );
    }
}
