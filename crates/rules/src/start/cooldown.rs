//! Delays an empty server until the leader has stopped replicating to its predecessor.
//!
//! After Raft has removed a peer, the leader's replication routine for it makes up to three more
//! attempts, 10.24 s apart. They reach any agent at that address. A late snapshot empties the WAL
//! of an agent that already follows the leader, which then panics with "log not found", or installs
//! snapshots in a loop. Plain autopilot usually removes a dead peer long before its server returns.
//!
//! The leader's calls cannot be observed, because with TLS they look like autopilot's polls. So the
//! agent starts [`COOLDOWN`] after the last [`Sighting`] of the predecessor, whoever removed it.
//!
//! The rule must not apply:
//!
//! - if the server keeps its data, votes or bootstraps;
//! - at another address than the predecessor's;
//! - if only servers without a leader listed the predecessor, as before a recovery, because only a
//!   leader replicates;
//! - if the predecessor is so close to the leader that it needs no snapshot.

use super::{Decision, StartFacts, StartPlan};
use crate::discovery::Discovery;
use convene_report::{Failure, Reason};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The 30.7 s of Raft's last three attempts, plus a margin.
pub const COOLDOWN: Duration = Duration::from_secs(32);
/// Consul's default for `raft_trailing_logs`.
const DEFAULT_TRAILING_LOGS: u64 = 10_240;

/// The last time that the predecessor was listed. It is stored on the volume, because a start can
/// be killed during the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// The predecessor's Raft address.
    pub address: SocketAddr,
    /// Unix time in milliseconds.
    pub unix_ms: u64,
    /// The predecessor's last log index, if the leader reported it before the removal.
    pub last_index: Option<u64>,
}

/// The inputs of [`blocker`].
#[derive(Debug, Clone, Copy)]
pub struct CooldownFacts {
    pub sighting: Sighting,
    pub now_unix_ms: u64,
    /// How long this start has waited for the cooldown, by the monotonic clock.
    pub waited: Duration,
    /// The agent's `raft_trailing_logs`, which the leader presumably shares.
    pub trailing_logs: Option<i64>,
}

impl Sighting {
    /// Whether a stored sighting applies to a server that listens at `own_ips`.
    pub fn applies(&self, own_ips: &BTreeSet<IpAddr>, now_unix_ms: u64) -> bool {
        own_ips.contains(&self.address.ip()) && self.age(now_unix_ms) < COOLDOWN
    }

    /// Zero if the clock was set back.
    fn age(&self, now_unix_ms: u64) -> Duration {
        Duration::from_millis(now_unix_ms.saturating_sub(self.unix_ms))
    }
}

/// Returns the address among `own_ips` at which a server with a leader lists a Raft peer. `None` if
/// that peer is no predecessor, because this server may keep its data.
pub fn listed_address(
    facts: &StartFacts<'_>,
    decision: &Decision,
    own_ips: &BTreeSet<IpAddr>,
) -> Option<SocketAddr> {
    let starts_empty = !facts.volume.has_data
        || matches!(decision, Decision::Wait(it) if it.reason == Reason::PredecessorListed)
        || decision.replaces_predecessor();
    let views = facts.discovery.peers_with_cluster().map(|(_, view)| view);
    views
        .filter(|view| starts_empty && view.leader.is_some())
        .flat_map(|view| &view.raft_peers)
        .find(|peer| own_ips.contains(&peer.ip()))
        .copied()
}

/// Returns the last log index of the Raft peer at `address`, if the leader lists one. With ACLs, that
/// needs a token.
pub fn listed_index(discovery: &Discovery, address: SocketAddr) -> Option<u64> {
    let (_, view, _) = discovery.leader()?;
    let server = view
        .servers()
        .iter()
        .find(|it| it.socket() == Some(address))?;
    (server.last_index > 0).then_some(server.last_index)
}

/// Returns why `start` must wait, if it must.
pub fn blocker(start: StartPlan, discovery: &Discovery, facts: &CooldownFacts) -> Option<Failure> {
    let elapsed = facts.sighting.age(facts.now_unix_ms).max(facts.waited);
    let remaining = COOLDOWN.saturating_sub(elapsed);
    if !start.joins_empty() || remaining.is_zero() || needs_no_snapshot(discovery, facts) {
        return None;
    }
    let message = format!(
        "waiting {} s more before joining. The leader has removed this server's old Raft peer, but \
         can still send a snapshot for it to {}, which could crash the new agent",
        remaining.as_millis().div_ceil(1000),
        facts.sighting.address
    );
    Some(Failure::new(Reason::PredecessorCooldown, message))
}

/// Whether the predecessor trails the leader by less than a tenth of the entries that a leader keeps
/// after a snapshot. The leader then sends it only entries, which the new agent rejects.
///
/// A restore while the server was down defeats this, because it discards the leader's log.
fn needs_no_snapshot(discovery: &Discovery, facts: &CooldownFacts) -> bool {
    let leader_log = discovery.leader().and_then(|(_, view, _)| view.last_log);
    let (Some(last_index), Some((_, leader_index))) = (facts.sighting.last_index, leader_log)
    else {
        return false;
    };
    // Consul treats 0 as unset.
    let trailing_logs = (facts.trailing_logs)
        .and_then(|count| u64::try_from(count).ok())
        .filter(|count| *count > 0)
        .unwrap_or(DEFAULT_TRAILING_LOGS);
    leader_index.saturating_sub(last_index) < trailing_logs / 10
}
