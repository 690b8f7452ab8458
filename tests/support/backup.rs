//! Saves and restores snapshots of a [`LocalServer`], and interrupts a restore.

use crate::command::{consul_binary, run};
use crate::server::LocalServer;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A record type that Consul cannot load.
const UNKNOWN_RECORD: u8 = 0x7f;

/// The two files of a Raft snapshot.
pub struct Backup {
    pub meta: Value,
    state: Vec<u8>,
}

impl Backup {
    /// Makes a server take a snapshot of its own data.
    pub fn save(server: &LocalServer) -> Self {
        let agent = server.agent();
        server.until("a snapshot", || {
            // Consul cannot take a snapshot while the last log entry is a configuration change.
            agent.catch_up();
            (agent.status("/v1/snapshot?stale")? == 200).then_some(())
        });
        Self::newest(server)
    }

    /// Reads the newest snapshot on a server's volume.
    pub fn newest(server: &LocalServer) -> Self {
        let directory = newest_snapshot(server);
        Self {
            meta: read_meta(&directory),
            state: fs::read(directory.join("state.bin")).unwrap(),
        }
    }

    /// The term and the index of the snapshot.
    pub fn position(&self) -> (u64, u64) {
        position(&self.meta)
    }

    /// Restores the backup. Retries, because an election can start at any time.
    pub fn restore(&self, server: &LocalServer) {
        server.until("the restore", || self.send(server, &self.state).ok());
    }

    /// Leaves the leader and its volume as a kill does while the leader loads this backup.
    ///
    /// A signal could miss that moment. So this restores a damaged copy, which makes the leader
    /// crash while it loads, and then repairs the snapshot that the leader has saved.
    pub fn interrupt_restore(&self, leader: &mut LocalServer) {
        let damaged = [&self.state[..], &[UNKNOWN_RECORD]].concat();
        leader.until("the leader to crash", || {
            let _ = self.send(leader, &damaged);
            (!leader.is_running()).then_some(())
        });
        leader.wait_for_exit();
        let directory = newest_snapshot(leader);
        let mut meta = read_meta(&directory);
        assert_eq!(meta["Size"], damaged.len());
        for key in ["Size", "CRC"] {
            meta[key] = self.meta[key].clone();
        }
        write_files(&directory, &meta, &self.state);
    }

    /// Adds the snapshot to a stopped server's volume, as if the server had been killed while it
    /// installed that snapshot.
    pub fn copy_to(&self, server: &LocalServer) {
        let name = self.meta["ID"].as_str().unwrap();
        let directory = server.data.join("raft/snapshots").join(name);
        write_files(&directory, &self.meta, &self.state);
    }

    fn send(&self, server: &LocalServer, state: &[u8]) -> Result<String, String> {
        let mut meta = self.meta.clone();
        meta["Size"] = json!(state.len());
        let directory = tempfile::tempdir().unwrap();
        write_files(directory.path(), &meta, state);
        let script = r#"sha256sum meta.json state.bin >SHA256SUMS
            tar -czb 1 -f backup.snap meta.json state.bin SHA256SUMS
            "$0" snapshot restore -http-addr="$1" backup.snap"#;
        run(Command::new("sh")
            .args(["-ec", script])
            .arg(consul_binary())
            .arg(server.agent().address.to_string())
            .current_dir(&directory))
    }
}

fn newest_snapshot(server: &LocalServer) -> PathBuf {
    fs::read_dir(server.data.join("raft/snapshots"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_none())
        .max_by_key(|path| position(&read_meta(path)))
        .unwrap()
}

fn position(meta: &Value) -> (u64, u64) {
    (
        meta["Term"].as_u64().unwrap(),
        meta["Index"].as_u64().unwrap(),
    )
}

fn read_meta(directory: &Path) -> Value {
    serde_json::from_slice(&fs::read(directory.join("meta.json")).unwrap()).unwrap()
}

fn write_files(directory: &Path, meta: &Value, state: &[u8]) {
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join("meta.json"), meta.to_string()).unwrap();
    fs::write(directory.join("state.bin"), state).unwrap();
}
