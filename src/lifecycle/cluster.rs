//! Maintains the cluster marker and the state file, by [these rules](convene_rules::cluster).
//!
//! [`record`] persists each change. The other modules detect the events: a server became ready
//! ([`confirm`]), was removed ([`remove`]) or lost its PVC ([`claims`]), or a recovery became
//! obsolete ([`pending_recovery`]).

pub mod autopilot;
pub mod claims;
pub mod marker;
pub mod peers_json;

pub mod confirm;
pub mod pending_recovery;
pub mod record;
pub mod remove;

use crate::lifecycle::context::Context;
use convene_kubernetes::restart_lock::RestartLock;

/// Returns the restart lock, which lets only one server restart at a time. `None` without access to
/// the Kubernetes API.
pub fn restart_lock(context: &Context) -> Option<RestartLock> {
    let (kube, stateful_set_name) = context.kube_and_stateful_set_name().ok()?;
    let server = context.config.pod_name();
    Some(RestartLock::new(kube.clone(), stateful_set_name, server))
}
