//! Checks that this server can safely replay its Raft log, before anything is written or stopped.

use super::agent_snapshot;
use super::log_snapshot::{ReplayProtection, lacks_memory};
use crate::lifecycle::context::Context;
use crate::volume::RecoverySpace;
use convene_consul::raft_files::{CHUNKED_ENTRY_PROBLEM, ELECTION_ADVICE, Replay};
use convene_report::terminal::print;
use convene_report::{Failure, Reason};
use convene_rules::recover::facts::ThisServer;
use std::fs;

/// A problem that blocks recovery until a snapshot by the running agent covers the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayBlocker {
    /// The log contains a chunked entry, which crashes Consul when it applies `peers.json`.
    ChunkedEntry,
    /// The container has too little memory for the temporary second agent that convene would start
    /// to create a snapshot from a copy of the log.
    InsufficientMemory,
}

/// Summarizes the snapshot and log entries that a recovery would replay on this server.
pub fn read(context: &Context) -> Result<Replay, Failure> {
    Ok(context.data.read_raft(Replay::read)?)
}

impl ReplayBlocker {
    pub fn of(log: &Replay, protection: &ReplayProtection) -> Option<Self> {
        if log.would_crash() {
            return Some(Self::ChunkedEntry);
        }
        // Memory matters only if a second agent has to take a snapshot.
        protection.snapshot_binary(log)?;
        lacks_memory(log).then_some(Self::InsufficientMemory)
    }

    /// Describes what [`Self::resolve`] will do.
    pub fn describe_resolution(self) -> String {
        format!(
            "OwnSnapshot: this server {}. Its log will first be copied to convene/archive, and \
             its agent will take a snapshot. With ACLs, that needs a management token. If Consul \
             dropped intentions at this server's last start, only the copy preserves them",
            self.problem()
        )
    }

    /// Archives the log and has the agent take a snapshot. Returns the part of the log that remains
    /// to be replayed.
    pub async fn resolve(
        self,
        context: &Context,
        this_server: &ThisServer,
        protection: &ReplayProtection,
    ) -> Result<Replay, Failure> {
        if RecoverySpace::of(&context.data).is_some_and(|space| !space.has_room_for_copy()) {
            return Err(self.refusal(
                "The volume has no space to archive the log before a snapshot. `convene rescue` \
                 saves it on your machine instead",
            ));
        }
        let log_before = read(context)?;
        let archive = context.data.copy_raft_to_archive()?;
        print(agent_snapshot::save(context, this_server).await);
        // Check the files, not the response: Consul can take a snapshot and then fail to send it.
        let log = read(context)?;
        if log == log_before {
            // No snapshot was taken, so the log is intact and its copy is not needed.
            let _ = fs::remove_dir_all(archive);
        } else {
            print(format!("archived the Raft log in {}", archive.display()));
        }
        match Self::of(&log, protection) {
            None => Ok(log),
            Some(blocker) => Err(blocker.refusal(
                "The agent did not take a snapshot that covers the log. With ACLs, set \
                 CONSUL_HTTP_TOKEN to a management token, and unset CONSUL_HTTP_TOKEN_FILE. A \
                 server that has restarted since it last had a leader cannot take such a snapshot",
            )),
        }
    }

    /// Returns the failure that refuses the recovery. `why` explains why the blocker cannot be
    /// resolved.
    pub fn refusal(self, why: &str) -> Failure {
        let reason = match self {
            Self::ChunkedEntry => Reason::RecoveryWouldCrash,
            Self::InsufficientMemory => Reason::RecoveryDropsEntries,
        };
        let message = format!(
            "recovery was not started, because this server {}. {why}. {ELECTION_ADVICE}",
            self.problem()
        );
        Failure::new(reason, message)
    }

    fn problem(self) -> &'static str {
        match self {
            Self::ChunkedEntry => CHUNKED_ENTRY_PROBLEM,
            Self::InsufficientMemory => {
                "has too little memory for the second agent that is needed to preserve recent \
                 intentions"
            }
        }
    }
}
