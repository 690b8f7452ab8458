//! Decides whether a server joins as a non-voter.
//!
//! Without an ACL token, convene cannot read which Raft peers are voters. A server that joins as a
//! non-voter then becomes ready [`PROMOTION_TIME`] after it is a Raft peer, so that a rollout does
//! not stop the next server before that. The delay must not apply:
//!
//! - to a server that kept its vote, or whose previous address is unknown although it has data;
//! - in a new cluster or after a full restart, where no peer reports a leader.

use super::{StartFacts, StartPlan};
use std::net::IpAddr;
use std::time::Duration;

/// The time after which a new Raft peer is certainly a voter. Autopilot takes 10 to 25 s.
pub const PROMOTION_TIME: Duration = Duration::from_secs(30);

/// Whether a peer with a leader shows that this server has no vote. `last_gossip_address` is the
/// server's last address in Serf's snapshot, which exists even before convene's first start.
pub fn joins_as_non_voter(
    facts: &StartFacts<'_>,
    start: StartPlan,
    last_gossip_address: Option<IpAddr>,
) -> bool {
    let discovery = &facts.discovery;
    let mut views_with_leader = discovery
        .peers_with_cluster()
        .map(|(_, view)| view)
        .filter(|view| view.leader.is_some());
    if start.archive || !facts.volume.has_data {
        return views_with_leader.next().is_some();
    }
    let Some(previous) = last_gossip_address.or_else(|| facts.state()?.advertise) else {
        return false;
    };
    let is_reused = discovery
        .peers
        .iter()
        .any(|peer| peer.is_running() && peer.is_at(previous));
    views_with_leader
        .any(|view| is_reused || !view.raft_peers.iter().any(|peer| peer.ip() == previous))
}
