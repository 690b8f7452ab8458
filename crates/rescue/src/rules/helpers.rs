//! Rules for the helper Pods that mount the volume of a server without a running container.

use super::situation::{RuleResult, Situation};
use crate::action::{Action, Blocker, RescueStep};
use convene_cluster::model::{PodState, View};

/// Puts the deletion of leftover helper Pods before a plan, because a helper keeps its server from
/// mounting the volume on another node.
///
/// If nothing else can or needs to be done, only the helper of a server that is not running is
/// deleted, since it may be the cause. A helper that cannot be deleted blocks nothing.
pub fn prepend_deletions(situation: &Situation, plan: RuleResult) -> RuleResult {
    let has_steps = plan.as_ref().is_ok_and(|steps| !steps.is_empty());
    let mut steps: Vec<_> = situation
        .view
        .all_servers()
        .filter(|server| server.has_rescue_helper)
        .filter(|server| has_steps || server.state != PodState::Running)
        .map(|server| {
            Action::DeleteHelper(server.name.clone()).because(format!(
                "a helper Pod of a rescue still holds the volume of {}: delete that Pod",
                server.name
            ))
        })
        .filter(|step| !situation.history.is_exhausted(&step.action))
        .collect();
    if steps.is_empty() {
        return plan;
    }
    steps.extend(plan.unwrap_or_default());
    Ok(steps)
}

/// Fails if a step needs a helper Pod, and the server's directory on its volume is unknown. Letting
/// that step fail instead would replace the server's PVC, or start the server unsaved.
pub fn require_resolved_mounts(view: &View, steps: &[RescueStep]) -> Result<(), Blocker> {
    for step in steps {
        let (Action::SaveStopped(name)
        | Action::MoveDataAside(name)
        | Action::MoveKeyringAside(name)
        | Action::RemoveFile { server: name, .. }) = &step.action
        else {
            continue;
        };
        if let Some(server) = view.server(name)
            && server.disk.get().is_none()
            && let Err(path) = view.data_mounts(server, &view.objects.pod_spec_of(name))
        {
            return Err(Blocker::needs_operator(
                format!(
                    "no helper Pod can mount the data of {name}, because its subPathExpr {:?} \
                     cannot be resolved. This step needs one: {}",
                    path.0, step.reason
                ),
                format!(
                    "A value from a ConfigMap, a Secret or a Pod that does not exist is unknown. \
                     Write the same value into the StatefulSet's `env`, delete the Pod {name} if \
                     it exists, and run the rescue again."
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
