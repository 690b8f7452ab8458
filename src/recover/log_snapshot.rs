//! Compacts the whole Raft log into a snapshot, for a server that is not started by `convene run`.
//!
//! Such an agent applies `peers.json` without convene's help, and would drop entries while
//! replaying its log (see [`recovery_drops_entries`]). With this snapshot there is nothing left to
//! replay. A temporary second agent takes the snapshot from a copy of the log.
//!
//! `convene rescue` (`snapshot-log.sh`) and `archive-to-snapshot.sh` follow the same steps but
//! cannot share this code. The first script runs in a container without convene, and the second
//! on an archive, on a workstation that may not be Linux. This implementation needs no
//! shell. It also needs less memory, because convene itself serves the HTTP endpoint that Consul
//! queries during replay, where the other two start a third agent.
//!
//! The temporary agent does not load the user's config files. The most recently registered proxies
//! therefore get virtual IPs from the default range until they register again, and always IPv4 ones
//! on servers without convene. Consul Enterprise needs its license in an environment variable.

use crate::lifecycle::cluster::peers_json::{self, SNAPSHOTS};
use crate::lifecycle::context::Context;
use crate::lifecycle::run::recovery_agent::{RecoveryOutcome, apply_peers_json};
use crate::volume::{DataDir, LOG_COPY};
use convene_consul::config::command::RunningAgent;
use convene_consul::raft_files::{ELECTION_ADVICE, Replay, StoreKind};
use convene_consul::recovery::memory::{CGROUP, ContainerMemory, MEMORY_FILES};
use convene_consul::recovery::{RECOVERY_SNAPSHOT_FLAG_FILE, recovery_drops_entries};
use convene_consul::{RaftPeer, Version};
use convene_report::{Failure, Reason};
use convene_rules::volume::PersistedState;
use serde_json::json;
use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// How log entries are protected from being dropped during the recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplayProtection {
    /// The server is started by `convene run`, or its Consul version drops nothing.
    NotNeeded,
    /// The Consul binary at this path takes a snapshot first.
    SnapshotBy(PathBuf),
    /// No Consul binary is available in this container.
    Missing,
}

/// A staged snapshot of the whole log, not yet visible to Consul. Dropping it deletes the log copy.
pub struct LogSnapshot<'a> {
    data: &'a DataDir,
    /// The snapshot's directory, relative to the log copy. `None` if no snapshot was needed.
    directory: Option<String>,
}

impl ReplayProtection {
    /// Determines the protection needed. `state` is what convene persisted on the volume at the
    /// server's last start.
    pub fn of(context: &Context, state: Option<&PersistedState>) -> Self {
        // Only `convene init` and `convene run` record a node name. If there is one and `convene
        // init` did not prepare the start, the server uses `convene run`.
        if state.is_some_and(|state| state.node_name.is_some() && !state.is_prepared_by_init) {
            return Self::NotNeeded;
        }
        let consul = RunningAgent::find(&context.data.path)
            .and_then(|agent| fs::read_link(format!("/proc/{}/exe", agent.pid)).ok())
            .unwrap_or_else(|| "consul".into());
        let Ok(output) = Command::new(&consul).arg("version").output() else {
            return Self::Missing;
        };
        if recovery_drops_entries(Version::from_cli_output(&output.stdout)) {
            Self::SnapshotBy(consul)
        } else {
            Self::NotNeeded
        }
    }

    /// Returns the Consul binary that should snapshot this log, if any. Even a log without entries
    /// that Consul would drop gets a snapshot, unless memory is short, because replaying a copy
    /// proves that Consul can recover the log.
    pub fn snapshot_binary(&self, log: &Replay) -> Option<&Path> {
        match self {
            Self::SnapshotBy(consul)
                if log.has_droppable() != Some(false) || !lacks_memory(log) =>
            {
                Some(consul)
            }
            _ => None,
        }
    }

    /// Returns the data loss warning to show before the user confirms the recovery, if any.
    pub fn warning(&self) -> Option<String> {
        (*self == Self::Missing).then(|| {
            format!(
                "{}: this server is not started by `convene run`, and this container has no \
                 Consul binary. Consul 1.22 and later will drop the intentions, proxies and \
                 configuration entries written since its last snapshot. To keep them, see \
                 docs/recovery.md#the-servers-own-container-does-not-run",
                Reason::RecoveryDropsEntries
            )
        })
    }
}

impl<'a> LogSnapshot<'a> {
    /// Takes the snapshot if `protection` requires one. The snapshot records `peers` as its Raft
    /// configuration, so that only `peers.json` changes the voters. If `peers` is empty, the
    /// snapshot records only this server.
    pub async fn stage(
        context: &'a Context,
        protection: &ReplayProtection,
        log: &Replay,
        node_id: &str,
        peers: &[RaftPeer],
    ) -> Result<Self, Failure> {
        let Context { config, data, .. } = context;
        let mut snapshot = Self {
            data,
            directory: None,
        };
        let Some(consul) = protection.snapshot_binary(log) else {
            return Ok(snapshot);
        };
        let copy = data.copy_raft_data(LOG_COPY).map_err(snapshot_failure)?;
        if peers.is_empty() {
            peers_json::write_single_peer(&copy, node_id, config)?;
        } else {
            peers_json::write_peers(&copy, peers)?;
        }
        let earlier_snapshot = peers_json::last_snapshot(&copy)?;
        let command = agent_command(consul, &copy).map_err(snapshot_failure)?;
        if let RecoveryOutcome::Failed(code) =
            apply_peers_json(&[], &command, &copy, config).await?
        {
            return Err(snapshot_failure(format!("Consul exited with code {code}")));
        }
        snapshot.directory = peers_json::last_snapshot(&copy)?;
        // If Raft prefers an earlier snapshot, it would also load that one, with its old voters, after
        // the real recovery. One that an interrupted `convene recover` has left can be reused.
        if snapshot.directory == earlier_snapshot && !peers_json::has_recovery_snapshot(&copy)? {
            return Err(snapshot_failure(
                "Consul wrote none, or prefers an earlier one with a time in the future",
            ));
        }
        Ok(snapshot)
    }

    /// Moves the snapshot into Consul's snapshot directory and runs `record`, which writes
    /// `peers.json`. Rolls the snapshot back if that file does not exist afterwards.
    pub async fn install_with<T>(self, record: impl Future<Output = T>) -> Result<T, Failure> {
        let data = self.data;
        if let Some(directory) = &self.directory {
            let staged = format!("{LOG_COPY}/{directory}");
            data.write(&format!("{staged}/{RECOVERY_SNAPSHOT_FLAG_FILE}"), "")?;
            peers_json::delete_recovery_snapshots(data)?;
            data.create_directory(SNAPSHOTS)?;
            data.rename(&staged, directory)?;
        }
        let result = record.await;
        if !peers_json::exists(data)? {
            peers_json::delete_recovery_snapshots(data)?;
        }
        Ok(result)
    }
}

impl Drop for LogSnapshot<'_> {
    fn drop(&mut self) {
        let _ = self.data.delete_directory(LOG_COPY);
    }
}

/// Whether this container is known to have too little memory for a second agent with this log.
pub fn lacks_memory(log: &Replay) -> bool {
    let text: String = MEMORY_FILES
        .iter()
        .filter_map(|name| fs::read_to_string(Path::new(CGROUP).join(name)).ok())
        .collect();
    ContainerMemory::parse(&text).is_some_and(|memory| !memory.has_memory_for_copy(log.size))
}

/// Returns the command line of a server agent that uses `copy` as its data directory, and listens
/// on a free loopback port. It never dials the cluster: the copy has no node ID, so the agent is not
/// a voter in its Raft configuration, and it exits before it can gossip.
fn agent_command(consul: &Path, copy: &DataDir) -> io::Result<Vec<OsString>> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port();
    let settings = json!({
        "server": true, "data_dir": copy.path, "bind_addr": Ipv4Addr::LOCALHOST,
        "ports": {"server": port, "grpc_tls": -1},
        "log_level": "error", "disable_update_check": true,
    });
    let mut command = vec![
        consul.into(),
        "agent".into(),
        format!("-hcl={settings}").into(),
    ];
    // Consul before 1.20 would ignore a WAL.
    if StoreKind::of(&copy.path)? == Some(StoreKind::Wal) {
        command.push(r#"-hcl=raft_logstore { backend = "wal" }"#.into());
    }
    Ok(command)
}

fn snapshot_failure(why: impl std::fmt::Display) -> Failure {
    let message = format!(
        "nothing was changed, because taking a snapshot of the Raft log failed: {why}. The real \
         recovery could fail in the same way. Give the server enough disk space and memory for a \
         second copy of its data. {ELECTION_ADVICE}"
    );
    Failure::new(Reason::RecoveryDropsEntries, message)
}
