//! Produces this server's response for the `/disk` endpoint, and collects the responses of its
//! peers. A leader uses the responses to check that another server could take over: see
//! [`peer_disk`].

use super::Monitor;
use super::queries::AgentObserver;
use crate::lifecycle::observe::peer_disk::{self, FSYNC_TIMEOUT};
use crate::lifecycle::peers::Search;
use convene_report::{Failure, Reason};
use convene_rules::monitor as rules;
use convene_rules::view::PeerDiskStatus;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// Waits for this server's next fsync, and returns the server's `/disk` response. Fails if the
/// fsync fails or times out, or if the Raft log is stalled. A stalled log is not a failure on a
/// [starved](rules::starved_at) follower, which must be able to report its stall to the leader.
pub async fn disk_status(observer: &AgentObserver) -> Result<PeerDiskStatus, Failure> {
    let local = observer.local_agent();
    let fsync = timeout(FSYNC_TIMEOUT, observer.disk.next_fsync());
    let (fsync, server_status) = tokio::join!(fsync, local.server_status());
    let state = observer.state();
    let starved_at = rules::starved_at(&state);
    if fsync.is_err()
        || state.disk.view().error.is_some()
        || state.replication.is_unready_from_stall() && starved_at.is_none()
    {
        return Err(Failure::new(
            Reason::NotStoring,
            "writes to the volume fail or time out",
        ));
    }
    Ok(PeerDiskStatus {
        addresses: local.own_addresses,
        leader: server_status.and_then(|status| status.leader),
        starved_at,
        recent_fsync_wait: state.disk.view().recent_fsync_wait,
    })
}

impl Monitor {
    /// Fetches `/disk` from the Raft peers and all other discovered servers, assuming that they use
    /// the same probe port as this server.
    pub(super) async fn query_peer_disks(&self) {
        let Some(port) = self.probe_port else { return };
        let own_ips = self
            .observer
            .local_agent()
            .own_addresses
            .iter()
            .map(SocketAddr::ip)
            .collect();
        let mut ips: BTreeSet<_> = self
            .state()
            .replication
            .peers()
            .iter()
            .map(SocketAddr::ip)
            .collect();
        // A per-Pod Service does not expose the probe port, so use the Pod's address instead.
        for peer in Search::new(&self.context)
            .discover_with_timeout(&own_ips, Duration::ZERO)
            .await
            .peers
        {
            ips.retain(|ip| !peer.is_at(*ip));
            ips.extend(peer.addresses);
        }
        let requests = ips
            .difference(&own_ips)
            .map(|ip| peer_disk::fetch(SocketAddr::new(*ip, port)));
        let responses = join_all(requests).await.into_iter().flatten().collect();
        self.state().disk.record_peers(responses);
    }
}
