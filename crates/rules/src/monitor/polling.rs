//! How often the monitor runs each observation. A healthy agent gets only the cheap queries
//! frequently; the others speed up when something looks wrong. This module does no I/O.

use super::failover::CONNECT_INTERVAL;
use super::read_limit::RELOAD_INTERVAL;
use super::schedule::{Query, Task};
use super::state::{DiskSpace, MonitorState};
use crate::view::LeaderStatus;
use std::time::Duration;

/// For a result that readiness or a failover is currently waiting on.
const URGENT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For cheap local queries, and for other queries while there are signs of trouble.
const FAST_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// For queries that reach other servers while nothing is known to be wrong.
const STEADY_POLL_INTERVAL: Duration = Duration::from_secs(10);
const FORWARDING_POLL_INTERVAL: Duration = Duration::from_secs(5);
const FULL_VOLUME_POLL_INTERVAL: Duration = Duration::from_secs(5);
const CLIENT_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// For the member list and the catalog, which are expensive when thousands of clients query them.
const CLIENT_MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(60);
const TOKEN_POLL_INTERVAL: Duration = Duration::from_secs(30);
const KUBERNETES_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often to check whether the permission for fast failover has been granted.
const FAILOVER_PERMISSION_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// How often to retry reading this Pod after the API server has denied the request.
const FORBIDDEN_POD_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the read-only tasks with their current intervals. `None` means that a task is paused.
pub fn observations(state: &MonitorState) -> Vec<(Task, Option<Duration>)> {
    if state.agent.is_client() {
        client_observations(state)
    } else {
        server_observations(state)
    }
}

fn client_observations(state: &MonitorState) -> Vec<(Task, Option<Duration>)> {
    let catalog_interval = if state.agent.catalog_failure().is_some() {
        STEADY_POLL_INTERVAL
    } else {
        CLIENT_MEMBERSHIP_POLL_INTERVAL
    };
    // Expect the catalog to list this client only if there is a leader, and the client has had a
    // minute since its start to register.
    let should_be_listed =
        state.agent.has_leader() && state.now() >= CLIENT_MEMBERSHIP_POLL_INTERVAL;
    vec![
        query(state, Query::Leader),
        query(state, Query::Members),
        // Only a disconnected client can need a repair. Thousands of healthy ones must not poll
        // the API server.
        (
            Task::ReadAutoRepairAnnotation,
            state
                .agent
                .is_disconnected()
                .then(|| annotation_interval(state)),
        ),
        (
            Task::QueryCatalog,
            should_be_listed.then_some(catalog_interval),
        ),
    ]
}

fn server_observations(state: &MonitorState) -> Vec<(Task, Option<Duration>)> {
    let cluster = state.replication.view();
    let peer_disks_interval = if !cluster.is_leader() {
        None
    } else if state.disk.is_slow() || state.disk.view().is_hung() {
        Some(FAST_POLL_INTERVAL)
    } else {
        (!cluster.lagging_voters().is_empty()).then_some(STEADY_POLL_INTERVAL)
    };
    let awaits_log =
        state.read_limit.is_active() && !state.read_limit.is_lifting() && state.agent.has_leader();
    let has_failover = state.failover.is_enabled();
    let pods_interval = if has_failover {
        KUBERNETES_POLL_INTERVAL
    } else {
        FAILOVER_PERMISSION_POLL_INTERVAL
    };
    vec![
        (Task::ReadVolume, Some(FAST_POLL_INTERVAL)),
        query(state, Query::Leader),
        query(state, Query::Voter),
        query(state, Query::Forwarding),
        query(state, Query::Cluster),
        (Task::QueryPeerDisks, peer_disks_interval),
        (
            Task::QueryToken,
            state
                .voter
                .is_readiness_recorded()
                .then_some(TOKEN_POLL_INTERVAL),
        ),
        (
            Task::QueryLogProgress,
            awaits_log.then_some(URGENT_POLL_INTERVAL),
        ),
        (Task::QueryReadLimit, read_limit_interval(state)),
        (Task::ReadService, Some(KUBERNETES_POLL_INTERVAL)),
        (
            Task::ReadAutoRepairAnnotation,
            Some(annotation_interval(state)),
        ),
        (Task::ReadPods, Some(pods_interval)),
        (
            Task::ConnectToPods,
            has_failover.then_some(CONNECT_INTERVAL),
        ),
    ]
}

/// Consul logs each refusal, so reads are sent only while something waits for their result. Before
/// the lift, that is the agent's first response, in case its HTTP API is unreachable.
fn read_limit_interval(state: &MonitorState) -> Option<Duration> {
    let limit = &state.read_limit;
    if !limit.is_lifting() {
        return (limit.is_active() && limit.unknown_since().is_none())
            .then_some(FAST_POLL_INTERVAL);
    }
    if limit.refusing_after_reload_for() < RELOAD_INTERVAL || state.is_leader() {
        Some(URGENT_POLL_INTERVAL)
    } else {
        Some(FAST_POLL_INTERVAL)
    }
}

fn query(state: &MonitorState, query: Query) -> (Task, Option<Duration>) {
    (Task::Query(query), query_interval(state, query))
}

fn annotation_interval(state: &MonitorState) -> Duration {
    if state.auto_repair.is_pod_read_forbidden() {
        FORBIDDEN_POD_POLL_INTERVAL
    } else {
        KUBERNETES_POLL_INTERVAL
    }
}

/// Returns how often to run `query`, or `None` if its result is currently irrelevant.
pub fn query_interval(state: &MonitorState, query: Query) -> Option<Duration> {
    use Query::{Cluster, Forwarding, Leader, Live, Members, Voter};
    let MonitorState { agent, voter, .. } = state;
    let has_leader = agent.has_leader();
    match query {
        Live => Some(FAST_POLL_INTERVAL),
        Leader if agent.is_client() => Some(CLIENT_POLL_INTERVAL),
        Leader if !has_leader || state.failover.pod_to_mark().is_some() => {
            Some(URGENT_POLL_INTERVAL)
        }
        // The index that lifts the limit depends on the leader.
        Leader if state.read_limit.is_active() => Some(URGENT_POLL_INTERVAL),
        Leader => Some(FAST_POLL_INTERVAL),
        Members if !has_leader && agent.leader_status() != LeaderStatus::RateLimited => None,
        Members if agent.members_failure().is_some() => Some(CLIENT_POLL_INTERVAL),
        Members => Some(CLIENT_MEMBERSHIP_POLL_INTERVAL),
        Voter if !voter.is_voter() || !voter.is_readiness_recorded() && !voter.is_verified() => {
            has_leader.then_some(URGENT_POLL_INTERVAL)
        }
        Voter => has_leader.then_some(STEADY_POLL_INTERVAL),
        // A successful voter check has already shown that requests reach the leader.
        Forwarding => (has_leader && !voter.is_verified()).then_some(FORWARDING_POLL_INTERVAL),
        Cluster if agent.leader_status() == LeaderStatus::Refused => None,
        Cluster if state.is_serving() && state.replication.is_isolated() => {
            Some(URGENT_POLL_INTERVAL)
        }
        Cluster if needs_fresh_view(state) => Some(FAST_POLL_INTERVAL),
        Cluster if state.disk.space() == DiskSpace::Full => Some(FULL_VOLUME_POLL_INTERVAL),
        Cluster => Some(STEADY_POLL_INTERVAL),
    }
}

/// Whether to poll the cluster view quickly, because there is a sign of trouble that a rule might
/// soon have to act on.
fn needs_fresh_view(state: &MonitorState) -> bool {
    let MonitorState {
        agent,
        replication,
        disk,
        ..
    } = state;
    let is_leader_lost_or_changed =
        !agent.has_leader() || agent.leader_status() != replication.view().leader_status;
    state.is_serving() && is_leader_lost_or_changed
        || state.read_limit.is_lifting() && state.is_leader()
        || replication.peers().is_empty()
        || replication.is_stalled()
        || !disk.is_fast()
        || disk.view().error.is_some()
        || disk.is_space_freed()
}
