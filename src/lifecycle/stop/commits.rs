//! Observes whether the cluster commits entries: the servers' logs, and this server's snapshots.
//! Needs no Kubernetes API, so it also works while the cause of the shutdown is still unknown.

use super::POLL_INTERVAL;
use crate::lifecycle::context::Context;
use crate::lifecycle::observe::disk::device::BlockDevice;
use crate::lifecycle::observe::{LocalAgent, port, temp_snapshot};
use convene_rules::stop::observation::Observation;
use convene_rules::stop::stall::StallDetector;
use convene_rules::stop::timing::QUICK_TIMEOUT;
use convene_rules::view::{ClusterView, Commits, ServerAddrs};
use futures_util::future::join_all;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep, sleep_until};

/// How long a follower may take to catch up with the leader's log before it counts as lagging.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum age of a snapshot that a shutdown considers. The limit is needed because Raft never
/// deletes a partial snapshot that a crash left behind.
const MAX_SNAPSHOT_AGE: Duration = Duration::from_secs(15 * 60);

/// Feeds `stall` with observations until it confirms a stall. Sends no query during the first
/// [`QUICK_TIMEOUT`] of the shutdown that started at `started`.
pub(super) async fn until_stalled(context: &Context, stall: &mut StallDetector, started: Instant) {
    sleep_until(started + QUICK_TIMEOUT).await;
    let local = LocalAgent::new(&context.config, &context.consul, context.state().advertise);
    let mut observed = Observation::default();
    loop {
        observed = observe_commits(context, &local, &observed, true).await;
        stall.update(&observed, started.elapsed());
        if stall.is_stalled() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Collects the parts of an observation that reveal a stall or a restore. The probes that only
/// serve to detect a stall can be slow, so they run only with `probes_for_stall`.
pub(super) async fn observe_commits(
    context: &Context,
    local: &LocalAgent,
    previous: &Observation,
    probes_for_stall: bool,
) -> Observation {
    // Keep querying servers that have left for as long as they respond.
    let previous_peers = previous.cluster.others.keys().copied().collect();
    let mut cluster = local.cluster(&previous_peers, CATCH_UP_TIMEOUT).await;
    // Do not mistake a connection timeout, such as to a deleted Service, for a blocked leader.
    if let Some(leader) = cluster.leader_status.leader()
        && (cluster.others.contains_key(&leader)
            || cluster.is_leader() && probes_for_stall && port::accepts(leader).await)
    {
        cluster.is_leader_blocked = port::is_blocked(&local.agent, leader).await;
    }
    let cutoff = SystemTime::now() - MAX_SNAPSHOT_AGE;
    let mut observed = Observation {
        cluster,
        snapshots: context.data.snapshots_since(cutoff).unwrap_or_default(),
        sectors_written: BlockDevice::of(&context.data.path).and_then(BlockDevice::sectors_written),
        ..Observation::default()
    };
    if probes_for_stall {
        observed.down = down_voters(&observed.cluster).await;
        observed.has_temp_snapshot = temp_snapshot::size(&std::env::temp_dir(), cutoff).is_some();
    }
    observed
}

/// Returns the voters that accept no connections, if that could confirm a stall.
async fn down_voters(cluster: &ClusterView) -> ServerAddrs {
    let mut unresponsive = &cluster.voters() - &cluster.own_addresses;
    unresponsive.retain(|voter| !cluster.others.contains_key(voter));
    if !matches!(cluster.commit_status(&unresponsive), Commits::StalledAt(_)) {
        return ServerAddrs::new();
    }
    let probes = unresponsive
        .iter()
        .map(async |voter| (!port::accepts(*voter).await).then_some(*voter));
    join_all(probes).await.into_iter().flatten().collect()
}
