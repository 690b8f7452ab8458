//! Keeps the agent on the Raft log store that its volume already has.
//!
//! From 1.20 on, Consul gives a new volume a WAL. An older Consul ignores that WAL unless it is
//! selected, and creates an empty `raft.db`, which every version then prefers. The server would
//! lose all writes since its last snapshot, and still count as a server with data.

use crate::lifecycle::context::Context;
use convene_consul::raft_files::StoreKind;
use convene_report::{Failure, Reason};

/// Whether convene must select the WAL. It does not if the volume has `raft.db` or no log, or if
/// the user has chosen a backend. Config that convene cannot read is no reason to risk the log.
///
/// Call this after any archiving, so that an emptied volume gets Consul's default.
pub(super) async fn must_select_wal(context: &Context) -> Result<bool, Failure> {
    if context.data.read_raft(StoreKind::of)? != Some(StoreKind::Wal) {
        return Ok(false);
    }
    let agent = context.config.agent();
    if agent.selects_bolt_db() {
        let message = "raft_logstore.backend is boltdb, so Consul will ignore the Raft log in \
                       raft/wal, and this server loses its writes since its last snapshot. To \
                       change the backend, replace one server's disk at a time: \
                       docs/runbook.md#a-disk-or-node-is-permanently-lost";
        context.events.warn(Reason::RaftLogIgnored, message).await;
    }
    Ok(!agent.selects_log_store())
}
