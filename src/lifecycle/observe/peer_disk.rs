//! The `/disk` endpoint's format and client. A leader queries it on its peers' probe ports to make
//! sure that they could take over before it is killed or transfers leadership.

use crate::lifecycle::view::ServerAddrs;
use convene_consul::api::Api;
use convene_consul::rpc::LogPosition;
use hyper::Method;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Duration;

/// How long a server waits for its next fsync, which starts within a second, before it responds
/// with an error.
pub const FSYNC_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The response of a server that has just completed an fsync.
///
/// Different versions of convene exchange this during an upgrade, so the JSON must stay compatible.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerDiskStatus {
    /// The addresses under which the server may appear in the Raft configuration.
    pub addresses: ServerAddrs,
    /// The leader that its agent reports. Proves that the agent runs, and identifies its cluster.
    pub leader: Option<SocketAddr>,
    /// The leader's term and the server's last log index, if it has received no entries since it
    /// was restarted after a full volume.
    pub starved_at: Option<LogPosition>,
    /// The total recent fsync wait. Earlier versions omit it.
    pub busy: Option<Duration>,
}

/// Queries the probe port at `address`. `None` for any failure: a disk counts as healthy only if
/// its server confirms that.
pub async fn fetch(address: SocketAddr) -> Option<PeerDiskStatus> {
    let api = Api::plain(address).ok()?;
    let body = api.send(Method::GET, "/disk", Vec::new(), REQUEST_TIMEOUT);
    serde_json::from_slice(&body.await.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wire_format_is_stable() {
        let released = json!({
            "addresses": ["10.0.0.2:8300"],
            "leader": "10.0.0.1:8300",
            "starved_at": [5, 9],
            "busy": {"secs": 1, "nanos": 2},
        });
        let status: PeerDiskStatus = serde_json::from_value(released.clone()).unwrap();
        assert_eq!(json!(status), released);
    }
}
