//! Consul's file `raft/peers.json`. When a server starts, it replaces its Raft configuration by the
//! content of this file
//! (<https://developer.hashicorp.com/consul/tutorials/operate-consul/recovery-outage>).
//!
//! [`super::pending_recovery`] says when the file counts.

use crate::settings::Config;
use crate::volume::{DataDir, Error, PEERS_INFO, PEERS_JSON, RaftPeer};
use convene_consul::survivors::SNAPSHOT_MARK;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};

/// The directory with Consul's snapshots. Each has a directory with the name `TERM-INDEX-TIME`.
pub const SNAPSHOTS: &str = "raft/snapshots";

/// Writes a `peers.json` that lists only this server. A wrong address in the file does no harm: the
/// server becomes the leader without other votes, and a leader corrects its own address at once
/// (Consul 1.22.6).
pub fn write(data: &DataDir, node_id: &str, config: &Config) -> Result<(), Error> {
    let ip = config
        .pod_ips
        .first()
        .copied()
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    let address = SocketAddr::new(ip, config.server_port);
    let this = RaftPeer {
        id: node_id.to_owned(),
        address,
        voter: true,
    };
    write_peers(data, &[this])
}

/// Writes a `peers.json` that lists these servers.
pub fn write_peers(data: &DataDir, peers: &[RaftPeer]) -> Result<(), Error> {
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

/// Returns the directory of the snapshot that was written last.
pub fn last_snapshot(data: &DataDir) -> Result<Option<String>, Error> {
    let time = |name: &str| name.rsplit('-').next()?.parse::<u64>().ok();
    Ok(data
        .entries(SNAPSHOTS)?
        .into_iter()
        .filter_map(|name| Some((time(&name)?, name)))
        .max()
        .map(|(_, name)| format!("{SNAPSHOTS}/{name}")))
}

/// Whether `convene recover` has put the whole log into a snapshot, so that Consul applies no
/// entry.
pub fn has_snapshot(data: &DataDir) -> Result<bool, Error> {
    Ok(last_snapshot(data)?.is_some_and(|snapshot| is_marked(data, &snapshot)))
}

/// Deletes the snapshots that were made for a recovery. Consul's own files have all of their data.
pub fn delete_snapshots(data: &DataDir) -> Result<(), Error> {
    for name in data.entries(SNAPSHOTS)? {
        let snapshot = format!("{SNAPSHOTS}/{name}");
        if is_marked(data, &snapshot) {
            data.delete_directory(&snapshot)?;
        }
    }
    Ok(())
}

fn is_marked(data: &DataDir, snapshot: &str) -> bool {
    data.path.join(snapshot).join(SNAPSHOT_MARK).exists()
}
