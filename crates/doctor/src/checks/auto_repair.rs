//! Checks whether auto-repair was turned off for any server.

use super::check::Finding;
use super::commands;
use convene_cluster::model::View;
use convene_kubernetes::pod::{AUTO_REPAIR, annotation};
use convene_pod::{Form, values};

pub fn disabled(view: &View) -> Option<Finding> {
    // Only `convene run` stays alongside the agent, so no other form has auto-repair.
    let agent = view.objects.agent();
    if agent.form != Form::Run {
        return None;
    }
    let is_enabled_by_flag = agent.convene().auto_repair.get();
    Finding::per_server(view, "pod", |server| {
        let pod_setting = annotation(server.pod.as_ref()?, AUTO_REPAIR);
        match (
            pod_setting.and_then(|value| values::boolean(value).ok()),
            is_enabled_by_flag,
        ) {
            (Some(false), _) => Some((
                format!("disabled by the annotation {AUTO_REPAIR}"),
                commands::remove_annotation(view, &server.name, AUTO_REPAIR),
            )),
            (None, Some(false)) => Some((
                "disabled by --auto-repair or CONVENE_AUTO_REPAIR".to_owned(),
                "remove the flag or the environment variable from your manifest. With the Helm \
                 chart of convene, set autoRepair.enabled=true"
                    .into(),
            )),
            _ => None,
        }
    })
}

#[cfg(test)]
pub(super) mod tests {
    use crate::checks::fixtures::*;

    pub const CASES: &[CheckCase] = &[
        (
            "AutoRepairDisabled",
            |view| annotate_auto_repair(view, 1, "false"),
            // An invalid value is ignored.
            |view| annotate_auto_repair(view, 1, "paused"),
        ),
        (
            "AutoRepairDisabled",
            |view| add_env_var(view, "CONVENE_AUTO_REPAIR", "off"),
            |view| add_env_var(view, "CONVENE_AUTO_REPAIR", "true"),
        ),
        ("AutoRepairDisabled", disable_by_flag, |view| {
            disable_by_flag(view);
            (0..3).for_each(|number| annotate_auto_repair(view, number, "true"));
        }),
    ];

    fn annotate_auto_repair(view: &mut View, number: usize, value: &str) {
        let annotations = json!({"convene.dev/auto-repair": value});
        patch_pod(
            view,
            number,
            json!({"metadata": {"annotations": annotations}}),
        );
    }

    fn disable_by_flag(view: &mut View) {
        let flag = "--auto-repair=false".to_owned();
        view.edit_container(|it| it.command.as_mut().unwrap().insert(2, flag));
    }
}
