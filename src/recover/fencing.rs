//! Checks that a recovery can be recorded in the cluster marker, which fences the other servers.
//!
//! convene uses the marker only for a directory that the StatefulSet mounts from a PVC. A recovery
//! Pod that mounts the same PVC at another path would look like a server without a marker.

use super::others::is_own_pod;
use crate::lifecycle::cluster::marker;
use crate::lifecycle::context::Context;
use crate::settings::Config;
use convene_consul::config::command::is_data_dir_in_use;
use convene_consul::survivors::not_fenced_warning;
use convene_pod::volumes::claim_template_names;
use convene_pod::{Agent, DataVolumes, agent_container, pvc_for_directory};
use convene_report::{Failure, Reason};
use convene_rules::recover::facts::OtherServer;
use k8s_openapi::api::apps::v1::StatefulSetSpec;

const IDENTITY_FIX: &str = "Check POD_NAME and use the servers' ServiceAccount";

/// Fails if the servers mount this volume at another path. Returns a warning if the StatefulSet is
/// missing or forbidden. Other API errors are left to the code that reads the marker.
///
/// This must not fail for data that was never on a PVC, for a StatefulSet that mounts no claim
/// template, or in a server's own container, whose Pod may predate the StatefulSet's template.
pub async fn check(context: &Context) -> Result<Option<String>, Failure> {
    let Context { config, data, .. } = context;
    if data.state()?.is_none_or(|state| state.claim_uid.is_none()) {
        return Ok(None);
    }
    let spec = match context.stateful_set().await {
        Ok(Some(stateful_set)) => stateful_set.spec.unwrap_or_default(),
        Ok(None) => {
            return Ok(Some(warning(
                "its StatefulSet does not exist",
                IDENTITY_FIX,
            )));
        }
        Err(error) if error.is_forbidden() => {
            return Ok(Some(warning(&error.to_string(), IDENTITY_FIX)));
        }
        Err(_) => return Ok(None),
    };
    let mounts = templated_mounts(&spec);
    if mounts.is_empty()
        || pvc_for_directory(&spec, config.pod_name(), &data.path).is_some()
        || is_data_dir_in_use(&data.path)
    {
        return Ok(None);
    }
    let message = format!(
        "the servers mount {}, so convene cannot find the PVC of {}, and could not keep the other \
         servers from starting with their old data. Nothing was changed. Give this Pod the \
         servers' mountPath, and set --data-dir to their data directory",
        mounts.join(" and "),
        data.path.display()
    );
    Err(Failure::new(Reason::DataDirUnusable, message))
}

/// Returns a warning if the Role allows reading the StatefulSet, but not the cluster marker.
/// [`check`] covers a forbidden StatefulSet.
pub async fn forbidden_marker_warning(context: &Context) -> Option<String> {
    let error = marker::read(context).await.err()?;
    let fix = "Give the Role the rules for ConfigMaps in docs/reference/permissions.md";
    (error.is_forbidden() && context.stateful_set().await.is_ok())
        .then(|| warning(&error.to_string(), fix))
}

/// Returns a warning for each lost voter that is not known to be a Pod of this StatefulSet, and so
/// does not read its cluster marker.
pub fn outside_warnings(config: &Config, others: &[OtherServer]) -> Vec<String> {
    if config.ordinal().is_none() {
        return Vec::new();
    }
    others
        .iter()
        .filter(|other| other.voter && !other.is_intact())
        .filter(|other| !is_own_pod(config.ordinal(), &other.name))
        .map(|other| not_fenced_warning(&other.name))
        .collect()
}

fn warning(why: &str, fix: &str) -> String {
    format!(
        "NotFenced: this server cannot update the cluster marker ({why}), so the other servers \
         can still start with their old data and elect a second leader. {fix}, or empty the \
         other volumes before their servers start"
    )
}

/// Describes where the agent's container mounts the claim templates. A sidecar may mount them
/// elsewhere.
fn templated_mounts(spec: &StatefulSetSpec) -> Vec<String> {
    let claims = claim_template_names(spec);
    spec.template
        .spec
        .iter()
        .filter_map(|pod| Some(Agent::read(pod, agent_container(pod, &claims)?, &[])))
        .flat_map(|agent| DataVolumes::of(&agent, spec).claims)
        .filter_map(|claim| claim.volume.is_none().then_some(claim.mount))
        .map(|mount| format!("the volume {} at {}", mount.name, mount.mount_path))
        .collect()
}
