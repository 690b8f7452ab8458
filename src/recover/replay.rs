//! Looks whether a recovery would harm this server, before anything is written or ended.

use super::log_snapshot::Protection;
use super::own_snapshot;
use super::this_server::ThisServer;
use crate::server::context::Context;
use crate::volume::Space;
use convene_consul::raft_files::{ELECT_INSTEAD, Replay, SPLIT_CRASHES};
use convene_consul::survivors::{CGROUP, MEMORY_FILES, Memory};
use convene_report::{Failure, Reason};
use std::fs;
use std::path::Path;

/// What forbids a recovery, until the agent's own snapshot covers the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hindrance {
    SplitWrite,
    LittleMemory,
}

pub fn read(context: &Context) -> Result<Replay, Failure> {
    Replay::read(&context.data.path)
        .map_err(|error| Failure::from_error(Reason::DataDirUnusable, &error))
}

impl Hindrance {
    pub fn of(log: &Replay, protection: &Protection) -> Option<Self> {
        if log.crashes() {
            return Some(Self::SplitWrite);
        }
        protection.consul_for(log)?;
        lacks_memory(log).then_some(Self::LittleMemory)
    }

    /// Says what [`Self::remove`] does.
    pub fn plan(self) -> String {
        format!(
            "OwnSnapshot: this server {}. So its log is first copied to convene/archive, and its \
             agent makes a snapshot. With ACLs, that needs a management token. If Consul dropped \
             intentions at this server's last start, only the copy keeps them",
            self.text()
        )
    }

    /// Saves the log, and lets the agent make a snapshot. Returns what then remains to be applied.
    pub async fn remove(
        self,
        context: &Context,
        this: &ThisServer,
        protection: &Protection,
        tell: &impl Fn(String),
    ) -> Result<Replay, Failure> {
        if Space::of(&context.data).is_some_and(|space| !space.has_room_for_copy()) {
            return Err(self.refusal(
                "The volume has no space to save the log before a snapshot. `convene rescue` saves \
                 it on your machine",
            ));
        }
        let before = read(context)?;
        let copy = context.data.archive_copy()?;
        tell(own_snapshot::save(context, this).await);
        // Only the files count: Consul can make a snapshot, and then fail to send it.
        let log = read(context)?;
        if log == before {
            let _ = fs::remove_dir_all(copy);
        } else {
            tell(format!("{} has a copy of the log", copy.display()));
        }
        match Self::of(&log, protection) {
            None => Ok(log),
            Some(hindrance) => Err(hindrance.refusal(
                "The agent has made no snapshot that covers the log. With ACLs, set \
                 CONSUL_HTTP_TOKEN to a management token, and unset CONSUL_HTTP_TOKEN_FILE. A \
                 server that has restarted since its last leader can make no such snapshot",
            )),
        }
    }

    pub fn refusal(self, why: &str) -> Failure {
        let reason = match self {
            Self::SplitWrite => Reason::RecoveryWouldCrash,
            Self::LittleMemory => Reason::RecoveryDropsEntries,
        };
        let message = format!(
            "no recovery has begun, since this server {}. {why}. {ELECT_INSTEAD}",
            self.text()
        );
        Failure::new(reason, message)
    }

    fn text(self) -> &'static str {
        match self {
            Self::SplitWrite => SPLIT_CRASHES,
            Self::LittleMemory => {
                "has too little memory for a second agent that would keep its newest intentions"
            }
        }
    }
}

/// Whether this container is known to be too small for a second agent with this log.
pub fn lacks_memory(log: &Replay) -> bool {
    let text: String = MEMORY_FILES
        .iter()
        .filter_map(|name| fs::read_to_string(Path::new(CGROUP).join(name)).ok())
        .collect();
    Memory::parse(&text).is_some_and(|memory| !memory.holds_copy(log.size))
}
