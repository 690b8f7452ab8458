//! Consul's file `raft/peers.json`. When a server starts, it replaces its Raft configuration by the
//! content of this file
//! (<https://developer.hashicorp.com/consul/tutorials/operate-consul/recovery-outage>).
//!
//! [`super::pending_recovery`] says when the file counts.

use crate::settings::Config;
use crate::volume::{DataDir, Error, PEERS_INFO, PEERS_JSON};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};

/// Writes a `peers.json` that lists only this server. A wrong address in the file does no harm: the
/// server becomes the leader without other votes, and a leader corrects its own address at once
/// (Consul 1.22.6).
pub fn write(data: &DataDir, node_id: &str, config: &Config) -> Result<(), Error> {
    if data.read(PEERS_INFO)?.is_none() {
        data.write(PEERS_INFO, "See convene recover.\n")?;
    }
    let ip = config
        .pod_ips
        .first()
        .copied()
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    let address = SocketAddr::new(ip, config.server_port);
    let servers = json!([{ "id": node_id, "address": address, "non_voter": false }]);
    data.write(PEERS_JSON, &format!("{servers:#}\n"))
}

/// Whether `peers.json` exists. If so, the server's next start completes a recovery.
pub fn exists(data: &DataDir) -> Result<bool, Error> {
    Ok(data.read(PEERS_JSON)?.is_some())
}
