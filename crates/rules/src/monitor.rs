//! Decides what convene does to a running agent. This module does no I/O.
//!
//! Missing information is never evidence. A request that is denied, rate-limited, or impossible
//! because a file is unreadable triggers none of these actions, and a server that does not respond
//! never counts toward a majority.
//!
//! | action | trigger | part of auto-repair |
//! |---|---|---|
//! | Remove a server from its Services | It is unready for 30 s, is cut off from a working majority, or has a stalled Raft log. | no |
//! | Rejoin a server or a client | It has lost contact with the cluster, or `consul force-leave -prune` has erased the server from the leader's members. | no |
//! | Turn off autopilot's `cleanup_dead_servers` | A server with a stable address is ready. | no |
//! | Remove a Raft peer | Its server was scaled down without leaving. | no |
//! | Reload a server's config, so that it accepts reads | It has applied its log since its start, or convene has been unable to tell for 30 s. | no |
//! | Restart a server | Its per-Pod Service has a new address. | no |
//! | Restart the container | The StatefulSet was scaled before a cluster had formed. | no |
//! | Mark another server's Pod as not ready | The leader cannot reach that Pod for 3 s. | yes |
//! | Transfer leadership | The leader's disk is slow. | yes |
//! | Kill the leader | Its disk hangs for `--disk-timeout`. | yes |
//! | Restart a server | Its Raft log stays stalled after its volume was full. | yes |
//! | Transfer leadership, or restart the leader | Replication to a follower stays stuck after that follower's volume was full. | yes |
//! | Transfer leadership, once | The leader still refuses reads 2 s after convene has requested that reload, which is slow or fails. | yes |
//! | Restart a server | It cannot forward requests to the leader for 60 s. | yes |
//! | Restart a client | Its gossip has shut down, or rejoining has not helped for 60 s. | yes |
//!
//! Restarts back off exponentially from a minute up to an hour, except for a hung disk or a new
//! address.

pub mod auto_repair;
pub mod catch_up;
pub mod certificate;
pub mod check_error;
pub mod failover;
pub mod polling;
pub mod pruned;
pub mod read_limit;
pub mod readiness;
pub mod rejoin;
pub mod restart_cause;
pub mod restarts;
pub mod schedule;
pub mod state;

use crate::view::{DiskView, LeaderStatus, PeerDiskStatus, ReplicationStatus, ServerAddrs};
use auto_repair::Repair;
use convene_consul::LogPosition;
use convene_report::{Failure, Reason};
use polling::observations;
use restart_cause::RestartCause;
use schedule::{Query, Task};
use state::{DiskSpace, FAST_DISK_MAX_WAIT, MonitorState, log_stalled_failure};
use std::net::SocketAddr;
use std::time::Duration;

/// How long the agent may be leaderless or unresponsive before convene reacts. An election takes
/// about 2 s.
const OUTAGE_TOLERANCE: Duration = Duration::from_secs(5);
/// How long a single server may take to elect itself. With Consul's defaults it needs about 7 s.
const SINGLE_SERVER_ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a log may stay stalled after space was freed on a full volume, before the agent is
/// restarted. The last segment of its write-ahead log (WAL) is then assumed to be sealed: see
/// [`RestartCause::LogSealed`]. This must outlast an election or the leader's backoff after a
/// failed write, each of which takes up to 10 s with Consul's default timing.
const SEALED_AFTER: Duration = Duration::from_secs(15);
/// How long an agent may fail to reach a healthy cluster before it is restarted. Gossip can take
/// almost this long to accept a server at a new address.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// If an fsync has been pending for this long, a stalled log is attributed to the slow disk, which
/// a restart would not fix.
const SLOW_FSYNC: Duration = Duration::from_secs(2);
/// The slowest snapshot write that is worth waiting for, in bytes per second.
const MIN_SNAPSHOT_RATE: u64 = 1_000_000;
/// The upper bound of [`snapshot_delay`].
const MAX_SNAPSHOT_DELAY: Duration = Duration::from_secs(900);
/// How long Consul may deny convene's ACL token before convene warns. The token of a new or
/// restored cluster is created only once there is a leader, which can take up to a minute.
const TOKEN_CREATION_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum age of the peers' responses when an action depends on them.
const MAX_RESPONSE_AGE: Duration = Duration::from_secs(3);

/// How often to retry an action that has not taken effect yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_STATE_INTERVAL: Duration = Duration::from_secs(30);
const MIN_JOIN_INTERVAL: Duration = Duration::from_secs(5);
/// Short, because the cluster may have no quorum without this server.
const MAX_SERVER_SEARCH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_CLIENT_SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// A leadership transfer briefly rejects writes, so this interval is long enough to keep leadership
/// from rotating between slow disks.
const SLOW_DISK_TRANSFER_INTERVAL: Duration = Duration::from_secs(300);
const STUCK_LEADER_TRANSFER_INTERVAL: Duration = Duration::from_secs(10);
/// How often to repeat the report of a skipped repair that is still due.
const SKIPPED_REPORT_INTERVAL: Duration = Duration::from_secs(300);

/// The result of one evaluation of the rules.
pub struct DueWork {
    /// The observations and actions to start now.
    pub tasks: Vec<Task>,
    pub restart: Option<RestartCause>,
    /// The current problems. The monitor reports each one once per occurrence.
    pub warnings: Vec<Failure>,
}

/// What to do with the result of a search for servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterSearch {
    Wait,
    Join,
    Restart,
}

/// Evaluates all rules. While auto-repair is disabled, each repair that is due is replaced by a
/// task that only reports it.
pub fn decide(state: &MonitorState) -> DueWork {
    let skipped_repair = |repair: Option<Repair>| {
        if state.auto_repair.is_enabled() {
            None
        } else {
            repair
        }
    };
    let report_skipped = |repair| (Task::ReportSkipped(repair), SKIPPED_REPORT_INTERVAL);
    let restarts = restarts(state);
    let skipped_restarts = restarts
        .iter()
        .filter_map(|cause| skipped_repair(cause.repair()));
    let tasks = observations(state)
        .into_iter()
        .chain(actions(state))
        .filter_map(|(task, interval)| Some((task, interval?)))
        .map(|(task, interval)| {
            skipped_repair(task.repair()).map_or((task, interval), report_skipped)
        })
        .chain(skipped_restarts.map(report_skipped))
        .filter_map(|(task, interval)| state.is_due(task, interval).then_some(task))
        .collect();
    DueWork {
        tasks,
        restart: restarts
            .into_iter()
            .find(|cause| skipped_repair(cause.repair()).is_none()),
        warnings: warnings(state),
    }
}

/// Returns each action with the minimum interval between its runs. An action whose interval is
/// `None` is not needed at the moment.
pub(crate) fn actions(state: &MonitorState) -> Vec<(Task, Option<Duration>)> {
    let MonitorState { agent, voter, .. } = state;
    let search = (Task::Search, search_interval(state));
    if agent.is_client() {
        return vec![search];
    }
    let is_verified_ready = voter.is_verified() && state.ready().is_ok();
    let record_ready_interval = if voter.is_readiness_recorded() {
        SAVE_STATE_INTERVAL
    } else {
        RETRY_INTERVAL
    };
    // In a new cluster, convene's ACL token is created only once there is a leader, so disabling
    // autopilot's cleanup is retried while Consul does not know the token. The retry interval grows
    // to a twentieth of the agent's uptime, because a wrong token stays unknown forever.
    let awaits_token = voter.is_readiness_recorded() && !voter.is_done_disabling_cleanup();
    let token_backoff = RETRY_INTERVAL.max(state.now() / 20);
    let must_mark_pod = state.is_leader() && state.failover.pod_to_mark().is_some();
    vec![
        search,
        (Task::AddToService, Some(RETRY_INTERVAL)),
        (
            Task::LiftReadLimit,
            read_limit::must_reload(state).then_some(read_limit::RELOAD_INTERVAL),
        ),
        (
            Task::CheckPersistedTokens,
            read_limit::token_check_interval(state),
        ),
        (
            Task::RecordReady,
            is_verified_ready.then_some(record_ready_interval),
        ),
        (
            Task::DisableAutopilotCleanup,
            awaits_token.then_some(token_backoff),
        ),
        (
            Task::AnnounceAddress,
            must_announce_address(state).then_some(MIN_JOIN_INTERVAL),
        ),
        (
            Task::MarkUnreachablePod,
            must_mark_pod.then_some(RETRY_INTERVAL),
        ),
        (
            Task::ReplaceSlowLeader,
            is_slow_leader(state).then_some(SLOW_DISK_TRANSFER_INTERVAL),
        ),
        (
            Task::ReplaceStuckLeader,
            starved_follower(state).and(Some(STUCK_LEADER_TRANSFER_INTERVAL)),
        ),
        (
            Task::ReplaceLimitedLeader,
            read_limit::must_transfer_leadership(state).then_some(RETRY_INTERVAL),
        ),
    ]
}

/// Returns every cause for a restart that currently applies, the most urgent first.
fn restarts(state: &MonitorState) -> Vec<RestartCause> {
    let fsync_wait = state.disk.view().current_fsync_wait;
    let mut causes = Vec::new();
    if is_hung_leader(state) {
        causes.push(RestartCause::DiskHung(fsync_wait.as_secs()));
    }
    causes.extend(
        state
            .address
            .confirmed_change()
            .map(RestartCause::AddressChanged),
    );
    if !state.may_restart() {
        return causes;
    }
    // Consul never retries creating a WAL segment after that has failed once (raft-wal 0.4.1), so
    // only a restart makes the log writable again.
    if state.replication.sealed_for() >= SEALED_AFTER
        && state.replication.view().replication_status() != ReplicationStatus::Unknown
        && fsync_wait < SLOW_FSYNC
    {
        causes.push(RestartCause::LogSealed);
    }
    // Consul drops the leader from its internal table of servers when another member with the same
    // address fails (hashicorp/consul#23533). A restart rebuilds that table.
    if state.voter.leader_untracked_for() >= STUCK_AFTER && is_majority_caught_up(state) {
        causes.push(RestartCause::LeaderUntracked);
    }
    // Requested by a search for servers, or by a leader whose transfer failed.
    causes.extend(state.restart.requested());
    causes
}

fn is_view_fresh(state: &MonitorState) -> bool {
    state.finished_within(Task::Query(Query::Cluster), MAX_RESPONSE_AGE)
}

/// Whether a recent cluster view shows that a majority is caught up without this server.
fn is_majority_caught_up(state: &MonitorState) -> bool {
    is_view_fresh(state) && state.replication.view().is_majority_caught_up()
}

/// Returns this cluster's voters that have just completed an fsync and match `filter`. A voter is
/// included if it reports any of this cluster's voters as its leader, not only this server. The
/// others may already have elected a new leader while this server, whose disk hangs, cannot even
/// step down.
fn voters_with_working_disk(
    state: &MonitorState,
    filter: impl Fn(&PeerDiskStatus) -> bool,
) -> ServerAddrs {
    if !state.finished_within(Task::QueryPeerDisks, MAX_RESPONSE_AGE) {
        return ServerAddrs::new();
    }
    let voters = state.replication.view().voters();
    state
        .disk
        .peers()
        .iter()
        .filter(|peer| filter(peer))
        .filter(|peer| peer.leader.is_some_and(|leader| voters.contains(&leader)))
        .filter_map(|peer| peer.addresses.intersection(&voters).next().copied())
        .collect()
}

/// Whether this server is a leader with a hung disk that the others could replace.
///
/// Such a leader keeps sending heartbeats, so no election starts (hashicorp/consul#22064). If the
/// other disks are hung too, no server could be elected, and a kill would only take down reads as
/// well.
fn is_hung_leader(state: &MonitorState) -> bool {
    let (cluster, disk) = (state.replication.view(), state.disk.view());
    // Any progress of the log or a snapshot shows that the disk works, and restarts the timeout.
    let hung_for = disk
        .current_fsync_wait
        .min(state.replication.unchanged_for());
    disk.timeout
        .is_some_and(|timeout| hung_for >= timeout + snapshot_delay(state))
        && !disk.is_device_progressing()
        && is_view_fresh(state)
        && cluster.is_leader()
        && cluster.last_log.is_some()
        && cluster.are_majority(&voters_with_working_disk(state, |_| true))
}

/// How much longer than `--disk-timeout` an fsync may take because of a snapshot.
///
/// A snapshot file reaches its full size immediately and then shows no progress during its fsync.
/// If the kernel has no write counter for the block device, only the file's size hints at how long
/// the fsync may take, so the delay is proportional to that size. A restore gets the delay even
/// with a counter, because a kill would abort the restore.
fn snapshot_delay(state: &MonitorState) -> Duration {
    let last_log = state.replication.last_log();
    let bytes = match state.disk.view().device_idle {
        Some(_) => state.disk.restore_size(last_log),
        None => state.disk.active_snapshot_size(last_log),
    };
    Duration::from_secs(bytes.unwrap_or_default() / MIN_SNAPSHOT_RATE).min(MAX_SNAPSHOT_DELAY)
}

/// Returns the voters that have just reported a fast disk.
pub fn fast_voters(state: &MonitorState) -> ServerAddrs {
    voters_with_working_disk(state, |peer| peer.recent_fsync_wait < FAST_DISK_MAX_WAIT)
}

/// Whether this server is a leader whose slow disk holds back a majority with fast disks.
fn is_slow_leader(state: &MonitorState) -> bool {
    let cluster = state.replication.view();
    state.disk.is_slow()
        && cluster.is_leader()
        && state.disk.snapshot_idle_for() >= DiskView::WINDOW
        && is_majority_caught_up(state)
        && cluster.are_majority(&fast_voters(state))
}

/// If this follower is starved, returns the leader's term and the follower's last log index.
///
/// After a follower has failed to persist an entry, the leader can stop replicating to it until the
/// next election (hashicorp/raft#612). The follower is starved if it was restarted after a full
/// volume and has received nothing since.
pub fn starved_at(state: &MonitorState) -> Option<LogPosition> {
    let MonitorState {
        replication, disk, ..
    } = state;
    let is_starved = replication.stall_point() == replication.stall_before_restart()
        && disk.has_no_snapshots()
        && disk.space() == DiskSpace::Ok
        && replication.stalled_for() >= SEALED_AFTER;
    if !is_starved {
        return None;
    }
    replication.stall_before_restart()
}

/// If this server is the leader, returns a voter that reports being [starved](starved_at). Only
/// reports from the current term count, so one full volume causes at most one election.
pub fn starved_follower(state: &MonitorState) -> Option<SocketAddr> {
    let (cluster, disk) = (state.replication.view(), &state.disk);
    let term = cluster.term()?;
    let would_survive_restart =
        disk.space() != DiskSpace::Full && disk.view().current_fsync_wait < SLOW_FSYNC;
    if !cluster.is_leader() || !would_survive_restart || !state.may_restart() {
        return None;
    }
    let starved_voters = voters_with_working_disk(state, |peer| {
        peer.leader == cluster.leader_status.leader()
            && peer
                .starved_at
                .is_some_and(|(starved_term, _)| starved_term == term)
    });
    starved_voters
        .intersection(&cluster.lagging_voters())
        .next()
        .copied()
}

/// Whether this server has started at an address that the leader does not list yet.
///
/// Unless the member at the old address has left gracefully, gossip accepts the new address only 30
/// s after that member failed. From then on a join updates the peers immediately, whereas waiting
/// for gossip to spread the change can take another minute. The server therefore joins repeatedly
/// until it is ready.
///
/// So does a [`pruned`] voter, even if it has been ready: the leader erases it seconds after the
/// request, and another server that has erased it may become the leader much later.
fn must_announce_address(state: &MonitorState) -> bool {
    let voter = &state.voter;
    let is_unlisted_since_start = voter.may_be_unlisted() && !voter.is_readiness_recorded();
    (is_unlisted_since_start || voter.is_pruned())
        && state.agent.has_leader()
        && state.now() >= OUTAGE_TOLERANCE
}

/// The interval between searches for servers, with exponential backoff. `None` until the agent has
/// been disconnected for longer than an election takes.
fn search_interval(state: &MonitorState) -> Option<Duration> {
    let MonitorState {
        agent, replication, ..
    } = state;
    let peers = replication.peers();
    let is_only_peer = peers.len() == 1 && peers.is_subset(&replication.view().own_addresses);
    let initial_delay = if is_only_peer {
        SINGLE_SERVER_ELECTION_TIMEOUT
    } else {
        OUTAGE_TOLERANCE
    };
    let max_interval = if agent.is_client() {
        MAX_CLIENT_SEARCH_INTERVAL
    } else {
        MAX_SERVER_SEARCH_INTERVAL
    };
    let elapsed = agent
        .disconnected_for()
        .saturating_sub(agent.search_jitter());
    // With half of the elapsed time as the interval, the gap between searches doubles each time.
    (elapsed >= initial_delay).then(|| (elapsed / 2).clamp(MIN_JOIN_INTERVAL, max_interval))
}

/// Decides what follows a search for servers. `leader_status` is the result of a leader query made
/// after the search. `servers_have_leader` is `None` if none of the discovered servers responded.
pub fn after_search(
    state: &MonitorState,
    leader_status: LeaderStatus,
    servers_have_leader: Option<bool>,
) -> AfterSearch {
    let agent = &state.agent;
    if !agent.is_client() {
        return AfterSearch::Join;
    }
    // A client's gossip can keep rejecting a server that returned at another address. Only a
    // restart fixes that, so restart a client that stays disconnected long after a successful join.
    let is_stuck = agent
        .joined_at()
        .is_some_and(|joined_at| joined_at + STUCK_AFTER <= state.now());
    match (leader_status, servers_have_leader) {
        (LeaderStatus::Refused | LeaderStatus::RateLimited | LeaderStatus::Unknown, _) => {
            AfterSearch::Wait
        }
        (LeaderStatus::Leader(_), _) if agent.catalog_failure().is_some() => AfterSearch::Join,
        (LeaderStatus::Leader(_), _) if agent.members_failure().is_none() => AfterSearch::Wait,
        (_, Some(true)) if is_stuck && state.may_restart() => AfterSearch::Restart,
        // In the next two cases the client already reaches a server, so another join would not
        // help. Joins are also expensive, because each one exchanges the full member list.
        (LeaderStatus::NoLeader, Some(false)) => AfterSearch::Wait,
        (LeaderStatus::NoLeader, None) if agent.has_joined() => AfterSearch::Wait,
        _ => AfterSearch::Join,
    }
}

/// Returns the current problems that the operator should know about.
fn warnings(state: &MonitorState) -> Vec<Failure> {
    let MonitorState {
        replication, disk, ..
    } = state;
    let mut warnings = Vec::new();
    if state.agent.http_unavailable_for() >= OUTAGE_TOLERANCE
        || state.voter.inconclusive_for() >= OUTAGE_TOLERANCE
    {
        warnings.push(state.last_query_error());
    }
    warnings.extend(
        state
            .voter
            .token_problem_for(TOKEN_CREATION_TIMEOUT)
            .cloned(),
    );
    warnings.extend(state.api_access.warning());
    warnings.extend(read_limit::warning(state));
    if disk.space() == DiskSpace::Full {
        let message = "the volume is almost full, so Consul may be unable to write its Raft log";
        warnings.push(Failure::new(Reason::VolumeNotWritable, message));
    }
    if disk.view().is_hung() {
        let seconds = disk.view().current_fsync_wait.as_secs();
        let message = format!("an fsync on the volume has been pending for {seconds} s");
        warnings.push(Failure::new(Reason::DiskHangs, message));
    }
    let is_disk_healthy =
        disk.is_fast() && disk.view().error.is_none() && disk.space() == DiskSpace::Ok;
    if replication.is_unready_from_stall() {
        warnings.push(log_stalled_failure(disk.view()));
    } else if replication.has_prolonged_stall() && is_disk_healthy && disk.is_snapshot_idle() {
        let message = "the leader's heartbeats arrive, but its log entries reach neither this \
                       server nor a majority. This server's disk is healthy: check whether the \
                       network drops large packets (MTU)";
        warnings.push(Failure::new(Reason::NotReplicated, message));
    }
    warnings
}

#[cfg(test)]
mod tests;
