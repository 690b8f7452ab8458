//! Decides what a start does about a `node-id` file that is missing, empty or invalid.
//!
//! Consul rejects an empty or invalid file, and replaces a missing one. The server then runs on its
//! old log under a new ID, which is not a voter until a leader adds it. So convene refuses only
//! what cannot work:
//!
//! - an empty file;
//! - a missing file, if no other server can become that leader.
//!
//! It never refuses:
//!
//! - if the data is archived, or if there is none;
//! - if the agent's config has a `node_id`, or may have one that convene cannot read;
//! - a missing file, if Consul derives the ID from the host, if a recovery is pending, or if the
//!   previous start found the ID lost already. `convene rescue` deletes an invalid file, and then
//!   needs the agent to start with its new ID.
//!
//! The lost ID is never restored automatically, and is taken only from the volume's own state file.
//! The peers list the server's current ID, which would make a stale volume look valid.

use super::{Rule, StartFacts, StartPlan};
use crate::volume::PersistedState;
use convene_report::{Failure, Reason};

/// The state of the volume's `node-id` file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NodeIdFile {
    /// The volume has no data, so no ID has been used on it yet.
    #[default]
    NotYetUsed,
    Valid,
    /// The volume has data, but the ID that belongs to it can no longer be read.
    Lost(Damage),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("missing")]
    Missing,
    #[error("empty")]
    Empty,
    #[error("not a UUID")]
    Invalid,
}

/// The node ID setting in the agent's config.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NodeIdSetting {
    /// Nothing, so Consul uses the file, or else a random ID.
    #[default]
    Unset,
    /// Consul uses the file, or else derives the ID from the host.
    HostBased,
    /// The config has a `node_id`, so Consul ignores the file.
    Configured,
    /// convene cannot read all of the config.
    Unknown,
}

/// Returns why the agent cannot start as planned.
pub fn refusal(facts: &StartFacts<'_>, start: StartPlan) -> Option<Failure> {
    let damage = damage(facts, start)?;
    let cannot_work = match (damage, facts.node_id_setting) {
        (Damage::Empty, NodeIdSetting::Unset | NodeIdSetting::HostBased) => true,
        (Damage::Missing, NodeIdSetting::Unset) => is_only_server(facts) && !is_in_repair(facts),
        _ => false,
    };
    cannot_work.then(|| describe(facts, damage, "the server cannot start"))
}

/// Returns the warning for a start that is not refused.
pub fn warning(facts: &StartFacts<'_>, start: StartPlan) -> Option<Failure> {
    let damage = damage(facts, start)?;
    let effect = match (damage, facts.node_id_setting) {
        // Consul never writes the file if its config has an ID.
        (Damage::Missing, NodeIdSetting::Unknown) => return None,
        // Once the leader has added the new ID, the old one would make the data look stale.
        (Damage::Missing, _) if facts.discovery.leader().is_some() => {
            let old_id = lost_id(facts, start).unwrap_or("unknown");
            let message = format!(
                "the volume has data, but its file node-id is missing, so the server starts with a \
                 new ID. It votes again once the leader has added it. Don't restore its old ID \
                 ({old_id})"
            );
            return Some(Failure::new(Reason::NodeIdLost, message));
        }
        (Damage::Missing, _) => {
            "the server starts with a new ID, and cannot vote until a leader adds it"
        }
        _ => "Consul may fail to start",
    };
    Some(describe(facts, damage, effect))
}

/// Explains the wait of a server whose invalid file does not match the cluster marker. With a
/// leader, such a server archives its data and joins as an empty one.
pub(super) fn invalid_file_blocker(facts: &StartFacts<'_>) -> Option<Failure> {
    let is_invalid = damage(facts, Rule::Data.start()) == Some(Damage::Invalid);
    is_invalid.then(|| describe(facts, Damage::Invalid, "the server waits for a leader"))
}

/// Returns the ID that the data had, if the agent starts without it.
pub fn lost_id<'a>(facts: &'a StartFacts<'_>, start: StartPlan) -> Option<&'a str> {
    damage(facts, start)?;
    facts.state()?.last_node_id()
}

/// The damage that matters to this start.
fn damage(facts: &StartFacts<'_>, start: StartPlan) -> Option<Damage> {
    match facts.node_id_file {
        _ if start.archive || facts.node_id_setting == NodeIdSetting::Configured => None,
        NodeIdFile::Lost(damage) => Some(damage),
        NodeIdFile::NotYetUsed | NodeIdFile::Valid => None,
    }
}

/// Whether the last known Raft configuration has no other server, and no peer has joined since.
fn is_only_server(facts: &StartFacts<'_>) -> bool {
    matches!(
        facts.state().and_then(|state| state.raft_peers.as_deref()),
        Some([_])
    ) && !facts.discovery.has_cluster()
}

fn is_in_repair(facts: &StartFacts<'_>) -> bool {
    facts.volume.has_peers_json
        || facts
            .state()
            .is_some_and(|state| state.lost_node_id.is_some())
}

fn describe(facts: &StartFacts<'_>, damage: Damage, effect: &str) -> Failure {
    let fix = match facts.state().and_then(PersistedState::last_node_id) {
        Some(id) => format!("Its ID was {id}: write that into the file, and restart the server"),
        None => "convene has no record of its ID".to_owned(),
    };
    let reason = match damage {
        Damage::Empty => Reason::NodeIdEmpty,
        Damage::Missing | Damage::Invalid => Reason::NodeIdLost,
    };
    let message = format!(
        "the volume has data, but its file node-id is {damage}, so {effect}. {fix}. See \
         docs/recovery.md#a-lost-node-id"
    );
    Failure::new(reason, message)
}
