//! Puts the whole log into a snapshot, for a server that `convene run` does not start.
//!
//! Such an agent applies `peers.json` without convene, and would drop entries of its log. With this
//! snapshot, it has no entry to apply. A second agent makes the snapshot of a copy of the log.
//!
//! `snapshot-log.sh` of a rescue and the runbook's "Use saved data" take the same steps, but cannot
//! call this code. The first runs in a container without convene. The second runs on a person's
//! machine, which may have no Linux, and has only an archive. This code needs no shell, and its
//! stand-in saves the memory of a third agent.

use super::replay::lacks_memory;
use crate::server::cluster::peers_json::{self, SNAPSHOTS};
use crate::server::context::Context;
use crate::server::run::recovery_agent::{Recovery, apply_peers_json};
use crate::volume::{DataDir, LOG_COPY, RaftPeer, State};
use convene_consul::agent_command::RunningAgent;
use convene_consul::raft_files::{ELECT_INSTEAD, Replay};
use convene_consul::survivors::{SNAPSHOT_MARK, recovery_drops_entries};
use convene_report::{Failure, Reason};
use serde_json::json;
use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// What keeps the recovery from dropping entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Protection {
    /// `convene run` starts the server, or its version of Consul drops nothing.
    NotNeeded,
    /// This program, which is Consul, makes a snapshot first.
    SnapshotBy(PathBuf),
    /// There is no Consul here.
    Missing,
}

/// A snapshot of the whole log that Consul does not see yet. The copy is deleted with this value.
pub struct LogSnapshot<'a> {
    data: &'a DataDir,
    /// The snapshot's directory within the copy.
    directory: Option<String>,
}

impl Protection {
    /// `state` is the state file of the volume's last start.
    pub fn of(context: &Context, state: Option<&State>) -> Self {
        if state.is_some_and(|state| state.node_name.is_some() && !state.by_init) {
            return Self::NotNeeded;
        }
        let consul = RunningAgent::find(&context.data.path)
            .and_then(|agent| fs::read_link(format!("/proc/{}/exe", agent.pid)).ok())
            .unwrap_or_else(|| "consul".into());
        let Ok(output) = Command::new(&consul).arg("version").output() else {
            return Self::Missing;
        };
        let text = String::from_utf8_lossy(&output.stdout);
        if recovery_drops_entries(text.strip_prefix("Consul v")) {
            Self::SnapshotBy(consul)
        } else {
            Self::NotNeeded
        }
    }

    /// Returns the program that must make a snapshot of this log, if any. A copy also shows
    /// whether Consul can recover the log, so only a lack of memory spares an optional one.
    pub fn consul_for(&self, log: &Replay) -> Option<&Path> {
        match self {
            Self::SnapshotBy(consul)
                if log.has_droppable() != Some(false) || !lacks_memory(log) =>
            {
                Some(consul)
            }
            _ => None,
        }
    }

    /// What a person must know before they agree to the recovery.
    pub fn warning(&self) -> Option<String> {
        (*self == Self::Missing).then(|| {
            format!(
                "{}: `convene run` does not start this server, and this container has no Consul. \
                 So Consul 1.22 and later drops the intentions, proxies and configuration entries \
                 since its last snapshot. To keep them, see \
                 docs/recovery.md#the-servers-own-container-does-not-run",
                Reason::RecoveryDropsEntries
            )
        })
    }
}

impl<'a> LogSnapshot<'a> {
    /// Makes the snapshot, if the protection needs one. It lists `peers`, so it changes no voters
    /// without `peers.json`. With no peers, it lists only this server.
    pub async fn make(
        context: &'a Context,
        protection: &Protection,
        log: &Replay,
        node_id: &str,
        peers: &[RaftPeer],
    ) -> Result<Self, Failure> {
        let Context { config, data, .. } = context;
        let mut this = Self {
            data,
            directory: None,
        };
        let Some(consul) = protection.consul_for(log) else {
            return Ok(this);
        };
        let copy = data.copy_raft_data(LOG_COPY).map_err(failed)?;
        if peers.is_empty() {
            peers_json::write(&copy, node_id, config)?;
        } else {
            peers_json::write_peers(&copy, peers)?;
        }
        let words = agent_command(consul, &copy).map_err(failed)?;
        if let Recovery::Failed(code) = apply_peers_json(&[], &words, &copy, config).await? {
            return Err(failed(format!("Consul has ended with exit code {code}")));
        }
        let directory = peers_json::last_snapshot(&copy)?;
        this.directory = Some(directory.ok_or_else(|| failed("Consul has written none"))?);
        Ok(this)
    }

    /// Moves the snapshot to Consul's own ones, and runs `record`, which writes `peers.json`. If
    /// that file is missing afterwards, deletes the snapshot again.
    pub async fn install_with<T>(self, record: impl Future<Output = T>) -> Result<T, Failure> {
        let data = self.data;
        if let Some(directory) = &self.directory {
            let made = format!("{LOG_COPY}/{directory}");
            data.write(&format!("{made}/{SNAPSHOT_MARK}"), "")?;
            peers_json::delete_snapshots(data)?;
            data.create_directory(SNAPSHOTS)?;
            data.rename(&made, directory)?;
        }
        let recorded = record.await;
        if !peers_json::exists(data)? {
            peers_json::delete_snapshots(data)?;
        }
        Ok(recorded)
    }
}

impl Drop for LogSnapshot<'_> {
    fn drop(&mut self) {
        let _ = self.data.delete_directory(LOG_COPY);
    }
}

/// Returns the command of a server for the copy, at a free port of the loopback address.
fn agent_command(consul: &Path, copy: &DataDir) -> io::Result<Vec<OsString>> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?
        .local_addr()?
        .port();
    let settings = json!({
        "server": true, "data_dir": copy.path, "bind_addr": Ipv4Addr::LOCALHOST,
        "ports": {"server": port, "grpc_tls": -1},
        "log_level": "error", "disable_update_check": true,
    });
    let settings = format!("-hcl={settings}");
    Ok(vec![consul.into(), "agent".into(), settings.into()])
}

fn failed(why: impl std::fmt::Display) -> Failure {
    let message = format!(
        "nothing was changed, since the log could not be put into a snapshot: {why}. The same \
         could happen to the server itself. Give it space and memory for a second copy of its \
         data. {ELECT_INSTEAD}"
    );
    Failure::new(Reason::RecoveryDropsEntries, message)
}
