//! Determines the user that the agent will run as.

use crate::volume::DataDir;
use convene_consul::config::command::AgentCommand;
use convene_consul::config::entrypoint::is_entrypoint;
use nix::unistd::{Uid, geteuid};
use std::{env, fs};

/// The bit of `CAP_KILL` in a capability set.
const CAP_KILL: u64 = 1 << 5;

pub struct AgentUser {
    /// `None` if unknown.
    pub id: Option<Uid>,
    /// Whether convene may signal this user's processes.
    pub accepts_signals: bool,
}

impl AgentUser {
    /// The agent runs as convene's user, unless that is root, and a wrapper or the entrypoint of
    /// Consul's image may switch to another one.
    pub fn of(command: &AgentCommand, data: &DataDir) -> Self {
        let may_switch_user = command.wrapper_word_count() > 0
            || command.words.first().is_some_and(is_entrypoint)
                && env::var_os("CONSUL_DISABLE_PERM_MGMT").is_none();
        if !geteuid().is_root() || !may_switch_user {
            return Self {
                id: Some(geteuid()),
                accepts_signals: true,
            };
        }
        Self {
            id: data.raft_user(),
            accepts_signals: effective_capabilities().is_some_and(|set| set & CAP_KILL != 0),
        }
    }
}

fn effective_capabilities() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let set = status.lines().find_map(|it| it.strip_prefix("CapEff:"))?;
    u64::from_str_radix(set.trim(), 16).ok()
}
