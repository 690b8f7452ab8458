//! Consul's `raft/peers.json` recovery file. On startup, a server replaces its Raft configuration
//! with the contents of this file
//! (<https://developer.hashicorp.com/consul/tutorials/operate-consul/recovery-outage>).
//!
//! [`super::pending_recovery`] decides whether an existing file may be applied.

use crate::settings::Config;
use crate::volume::{DataDir, Error, PEERS_INFO, PEERS_JSON};
use convene_consul::RaftPeer;
use convene_consul::recovery::RECOVERY_SNAPSHOT_FLAG_FILE;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};

/// Consul's snapshot directory. Each snapshot is a subdirectory named `TERM-INDEX-TIME`.
pub const SNAPSHOTS: &str = "raft/snapshots";

/// Writes a `peers.json` that lists only this server. A wrong address is harmless: the server
/// elects itself, and a leader immediately corrects its own address (Consul 1.22.6).
pub fn write_single_peer(data: &DataDir, node_id: &str, config: &Config) -> Result<(), Error> {
    let ip = config
        .pod_ips()
        .first()
        .copied()
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    let address = SocketAddr::new(ip, config.server_port());
    let peer = RaftPeer {
        id: node_id.to_owned(),
        address,
        voter: true,
    };
    write_peers(data, &[peer])
}

/// Writes a `peers.json` that lists these servers.
pub fn write_peers(data: &DataDir, peers: &[RaftPeer]) -> Result<(), Error> {
    // Consul deletes `peers.json` without applying it unless `peers.info` exists.
    if data.read(PEERS_INFO)?.is_none() {
        data.write(PEERS_INFO, "See convene recover.\n")?;
    }
    let servers: Value = peers
        .iter()
        .map(|peer| json!({"id": peer.id, "address": peer.address, "non_voter": !peer.voter}))
        .collect();
    data.write(PEERS_JSON, &format!("{servers:#}\n"))
}

/// Whether `peers.json` exists. If so, the server's next start completes a recovery.
pub fn exists(data: &DataDir) -> Result<bool, Error> {
    Ok(data.read(PEERS_JSON)?.is_some())
}

/// Returns the directory of the snapshot that Raft loads. Its name is `TERM-INDEX-MILLISECONDS`, and
/// the time only breaks a tie, because a clock can be wrong.
pub fn last_snapshot(data: &DataDir) -> Result<Option<String>, Error> {
    let rank_of =
        |name: &str| -> Option<Vec<u64>> { name.split('-').map(|it| it.parse().ok()).collect() };
    Ok(data
        .entries(SNAPSHOTS)?
        .into_iter()
        .filter_map(|name| Some((rank_of(&name)?, name)))
        .max()
        .map(|(_, name)| format!("{SNAPSHOTS}/{name}")))
}

/// Whether the latest snapshot was built by `convene recover` from the entire log, so that Consul
/// has no entries to replay.
pub fn has_recovery_snapshot(data: &DataDir) -> Result<bool, Error> {
    last_snapshot(data)?.map_or(Ok(false), |snapshot| is_recovery_snapshot(data, &snapshot))
}

/// Deletes the snapshots that `convene recover` built. This loses no data, because they were built
/// from Consul's Raft log and earlier snapshots, which are still on the volume.
pub fn delete_recovery_snapshots(data: &DataDir) -> Result<(), Error> {
    for name in data.entries(SNAPSHOTS)? {
        let snapshot = format!("{SNAPSHOTS}/{name}");
        if is_recovery_snapshot(data, &snapshot)? {
            data.delete_snapshot(&snapshot)?;
        }
    }
    Ok(())
}

/// Whether a recovery built the snapshot in this directory.
pub fn is_recovery_snapshot(data: &DataDir, snapshot: &str) -> Result<bool, Error> {
    data.exists(&format!("{snapshot}/{RECOVERY_SNAPSHOT_FLAG_FILE}"))
}
