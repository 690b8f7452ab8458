//! Which servers belong to the cluster, and which volume has the latest data of a server.
//!
//! Raft protects every server that remembers its log and its votes. It does not protect against a
//! server that has forgotten them: one with an empty volume, or with an older one. The cluster
//! marker ([`marker`]) recognizes such servers.
//!
//! [`ledger`] has each event that changes the marker or what a volume says about its data, and
//! [`record`] writes both. The other modules find out what has happened: whether a server is ready
//! ([`confirm`]), was removed ([`remove`]) or has lost its claim ([`claims`]), and whether a
//! recovery is still needed ([`pending_recovery`]).

pub mod claims;
pub mod ledger;
pub mod marker;
pub mod peers_json;

pub mod confirm;
pub mod pending_recovery;
pub mod record;
pub mod remove;

use crate::server::context::Context;
use convene_kubernetes::restart_lock::RestartLock;

/// Returns the lock that lets only one server restart at a time. `None` without access to the
/// Kubernetes API.
pub fn restart_lock(context: &Context) -> Option<RestartLock> {
    let (kube, stateful_set) = context.stateful_set_api().ok()?;
    let server = &context.config.pod_name;
    Some(RestartLock::new(kube.clone(), stateful_set, server))
}
