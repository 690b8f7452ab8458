//! Keeps the agent on the Raft log store that its volume already has.
//!
//! From 1.20 on, Consul gives a new volume a WAL. Consul ignores that WAL if BoltDB is selected, as
//! it is by default before 1.20, and creates an empty `raft.db`, which every version then prefers.
//! The server would lose all writes since its last snapshot, and still count as a server with data.

use crate::lifecycle::context::Context;
use crate::volume::RENDERED_CONFIG;
use convene_consul::raft_files::StoreKind;
use convene_report::{Failure, Reason};

const HOW_TO_SWITCH: &str = "To switch to BoltDB, replace one server's disk at a time, because an \
    empty volume gets the configured backend: docs/runbook.md#a-disk-or-node-is-permanently-lost";

/// Whether convene must select the WAL. It does not if the volume has `raft.db` or no log, or if
/// the user has selected the WAL. Config that convene cannot read is no reason to risk the log.
/// Fails if a flag or a later file, which convene cannot override, selects BoltDB.
///
/// Call this after any archiving, so that an emptied volume gets the user's choice.
pub(super) async fn must_select_wal(context: &Context) -> Result<bool, Failure> {
    let config = &context.config;
    if context.data.read_raft(StoreKind::of)? != Some(StoreKind::Wal) {
        return Ok(false);
    }
    if config.overrides().selects_bolt_db() {
        let message = format!(
            "an agent flag, or a config file that comes after {RENDERED_CONFIG}, sets \
             raft_logstore.backend to boltdb, so Consul would ignore the Raft log in raft/wal, and \
             lose the writes since its last snapshot. Remove that setting from both containers, \
             or keep it in a config file, and load {RENDERED_CONFIG} last. {HOW_TO_SWITCH}"
        );
        return Err(Failure::new(Reason::SettingOverridden, message));
    }
    if !config.agent().selects_bolt_db() {
        return Ok(!config.agent().selects_log_store());
    }
    let message = format!(
        "raft_logstore.backend is boltdb, but this server keeps using raft/wal, because Consul \
         would otherwise ignore that Raft log and lose the writes since its last snapshot. \
         {HOW_TO_SWITCH}"
    );
    context.events.warn(Reason::RaftLogIgnored, &message).await;
    Ok(true)
}
