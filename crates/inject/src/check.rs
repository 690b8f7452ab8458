//! The last stage: reads the output afresh, and reports what is wrong with it. It never sees the
//! input or the plan, so it cannot rely on something that `inject` has just removed.

mod hazards;
mod network_policy;
mod notes;
mod wiring;

use crate::options::Options;
use crate::plan::init_container::init_rejection;
use crate::read::Servers;
use crate::read::placement::Placement;
use crate::typed::{ConfigMaps, TypedObjects};
use crate::values::name;
use convene_pod::Form;
use convene_report::{Failure, Reason};
use serde_json::Value;

/// The warnings and notes about the output.
#[derive(Debug)]
pub struct Checked {
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}

/// Checks the StatefulSet `set` in the output `manifest`. Fails unless it runs convene.
pub fn check(set: &Value, manifest: &[Value], options: &Options) -> Result<Checked, Failure> {
    let mut objects = TypedObjects::read(set, &ConfigMaps::of(manifest));
    objects.add_services(set, manifest);
    let Some(servers) = &Servers::find(set, manifest, &objects)? else {
        let message = format!(
            "statefulset/{}: cannot tell that the agent is a server: add the flag -server to its \
             command",
            name(set)
        );
        return Err(Failure::new(Reason::CommandUnclear, message));
    };
    if servers.agent.form == Form::Plain || servers.placement != Placement::AlreadyUsesConvene {
        return Err(servers.rejection(
            Reason::CommandUnclear,
            "the changed command would not start the agent through convene: add convene manually: \
             docs/reference/inject.md#wire-it-by-hand",
        ));
    }
    if servers.generates_init_container() {
        reject_overriding_flags(servers)?;
    }
    Ok(Checked {
        notes: notes::notes(servers),
        warnings: warnings(servers, options),
    })
}

fn warnings(servers: &Servers, options: &Options) -> Vec<String> {
    let mut warnings = vec![
        hazards::image_warning(servers),
        hazards::unseen_config_warning(servers),
        hazards::assumed_server_warning(servers),
        hazards::marker_collision_warning(servers),
        hazards::sigint_warning(servers),
        network_policy::blocked_api_warning(servers),
        wiring::unverified_pre_stop_warning(servers),
        wiring::uncovered_replicas_warning(servers),
        hazards::other_datacenters_warning(servers, options),
        hazards::explicit_node_id_warning(servers),
    ];
    // These matter only if a server has peers.
    if !servers.is_single_server() {
        warnings.extend([
            hazards::lock_collision_warning(servers),
            network_policy::blocked_probe_port_warning(servers),
            wiring::stale_grace_period_flag_warning(servers),
            hazards::slow_sidecars_warning(servers),
        ]);
    }
    let mistakes = wiring::mistakes(servers)
        .into_iter()
        .map(|mistake| format!("{:?}: {mistake}", mistake.check));
    warnings.into_iter().flatten().chain(mistakes).collect()
}

/// Whether the servers advertise per-Pod Services.
fn has_services(servers: &Servers) -> bool {
    !servers.uses_host_network() && servers.existing_per_pod_service().is_some()
}

/// Rejects a remaining flag that takes precedence over the file that `convene init` writes.
fn reject_overriding_flags(servers: &Servers) -> Result<(), Failure> {
    let flags = &servers.agent.overrides;
    let is_on = |key: &&str| flags.get(key).is_some() && flags.boolean(key) != Some(false);
    let setting = ["bootstrap_expect", "skip_leave_on_interrupt"]
        .into_iter()
        .find(|key| flags.get(key).is_some())
        .or_else(|| ["bootstrap", "leave_on_terminate"].into_iter().find(is_on));
    let problem = match setting {
        Some(key) => {
            format!("a flag of the agent overrides convene's {key}: remove that setting")
        }
        None if flags.get("advertise_addr").is_some() && has_services(servers) => {
            "-advertise overrides the address of the per-Pod Service: remove it, or pass \
             --pod-services=false"
                .to_owned()
        }
        None => return Ok(()),
    };
    Err(init_rejection(servers, Reason::FlagConflict, &problem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn output_must_start_the_agent_through_convene() {
        for (command, expected) in [
            ("/convene/convene run -- consul agent -server", Ok(())),
            (
                "consul agent -server -data-dir=/convene",
                Err(Reason::CommandUnclear),
            ),
            ("nginx", Err(Reason::CommandUnclear)),
        ] {
            let container =
                json!({"name": "consul", "command": Vec::from_iter(command.split(' '))});
            let set = json!({
                "kind": "StatefulSet", "metadata": {"name": "consul"},
                "spec": {"template": {"spec": {"containers": [container]}}},
            });
            let result = check(&set, &[], &Options::default());
            assert_eq!(
                result.map(drop).map_err(|it| it.reason),
                expected,
                "{command}"
            );
        }
    }
}
