//! The client of the `/disk` endpoint. Before convene kills a leader or transfers leadership,
//! it queries this endpoint on the peers' probe ports to make sure that they could take over.

use convene_consul::AgentClient;
use convene_consul::http::Route;
use convene_rules::view::PeerDiskStatus;
use std::net::SocketAddr;
use std::time::Duration;

/// How long the `/disk` handler waits for the server's next fsync, which starts within a second.
/// After this time, it responds with an error.
pub const FSYNC_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Queries the probe port at `address`. `None` for any failure: a disk counts as healthy only if
/// its server confirms that.
pub async fn fetch(address: SocketAddr) -> Option<PeerDiskStatus> {
    let ip = address.ip().to_string();
    let peer = AgentClient::new(
        Route::Remote { server_name: None },
        false,
        &ip,
        address.port(),
    );
    peer.get_with_timeout("/disk", REQUEST_TIMEOUT).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wire_format_is_stable() {
        let released_format = json!({
            "addresses": ["10.0.0.2:8300"],
            "leader": "10.0.0.1:8300",
            "starved_at": [5, 9],
            "busy": {"secs": 1, "nanos": 2},
        });
        let status: PeerDiskStatus = serde_json::from_value(released_format.clone()).unwrap();
        assert_eq!(json!(status), released_format);
    }
}
