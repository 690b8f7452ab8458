//! Decides when to lift the [read limit](crate::start::read_limit), and what to do if that fails.
//!
//! The limit lasts for as long as the server is known to have no leader or to be behind it, also
//! during a shutdown. It times out only while convene cannot tell.

use super::schedule::{Query, Task};
use super::state::{LogProgress, MonitorState, TokenPersistence};
use convene_report::{Failure, Reason};
use std::time::Duration;

/// How long a server may refuse reads while convene cannot tell whether it has applied its log.
const UNKNOWN_STATE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after its start an agent that convene cannot reach is assumed to be running.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How often to request a reload. With 2,000 services, one takes 8 s, and signals queue up behind
/// it.
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How long the limit may outlast the first reload request before convene warns.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a leader may refuse reads after the reload request. That fails all reads in the cluster
/// but stale ones.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the persisted tokens outlast the limit. With `auto_reload_config`, the deletion of the
/// limit's file causes a second reload, which needs them too.
const TOKEN_REMOVAL_DELAY: Duration = Duration::from_secs(10);
const TOKEN_FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether the user's config still decides about token persistence.
const TOKEN_CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Why convene lifts the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiftTrigger {
    Applied,
    /// The applied index is hidden, and the server is the leader.
    Leader,
    /// The applied index is hidden, and the server is otherwise ready.
    Ready,
    Timeout,
}

/// Returns why the running server must stop refusing reads now, if it must.
pub fn lift_trigger(state: &MonitorState) -> Option<LiftTrigger> {
    let limit = &state.read_limit;
    let unknown_since = limit
        .unknown_since()
        .unwrap_or(limit.set_at() + START_TIMEOUT);
    match limit.progress() {
        _ if !limit.is_active() => None,
        LogProgress::Applied => Some(LiftTrigger::Applied),
        LogProgress::Hidden if state.is_leader() => Some(LiftTrigger::Leader),
        LogProgress::Hidden if state.ready_apart_from_read_limit().is_ok() => {
            Some(LiftTrigger::Ready)
        }
        _ => (state.now() >= unknown_since + UNKNOWN_STATE_TIMEOUT).then_some(LiftTrigger::Timeout),
    }
}

/// Whether to request a reload. Only a refused read is a reason to repeat the request.
pub(super) fn must_reload(state: &MonitorState) -> bool {
    if state.read_limit.is_lifting() {
        state.read_limit.is_refusing_after_reload()
    } else {
        lift_trigger(state).is_some()
    }
}

/// Returns the tasks that are due during a shutdown, which runs without the rest of the monitor.
pub fn shutdown_tasks(state: &MonitorState) -> Vec<Task> {
    let mut tasks = super::decide(state).tasks;
    tasks.retain(|task| {
        matches!(
            task,
            Task::Query(Query::Leader | Query::Voter | Query::Cluster)
                | Task::QueryLogProgress
                | Task::QueryReadLimit
                | Task::LiftReadLimit
        )
    });
    tasks
}

/// Whether this server is a leader that keeps refusing reads, and another voter could replace it.
/// It tries that only once, because the reloads of the others may be just as slow, or fail too.
pub(super) fn must_transfer_leadership(state: &MonitorState) -> bool {
    state.is_leader()
        && !state.read_limit.has_tried_transfer()
        && state.read_limit.refusing_as_leader_for() >= LEADER_TIMEOUT
        && state.replication.view().voters().len() > 1
}

/// How often to check on the tokens that the agent may persist only because of convene's flag.
pub(super) fn token_check_interval(state: &MonitorState) -> Option<Duration> {
    // A wrapper has added its settings by the time the agent responds.
    state.read_limit.unknown_since()?;
    match state.read_limit.persistence() {
        TokenPersistence::Unchanged => None,
        TokenPersistence::Unchecked => Some(TOKEN_FILE_POLL_INTERVAL),
        TokenPersistence::Forced => may_remove_tokens(state).then_some(TOKEN_FILE_POLL_INTERVAL),
        TokenPersistence::Configured | TokenPersistence::Unknown => {
            Some(TOKEN_CONFIG_POLL_INTERVAL)
        }
    }
}

/// Whether to remove the persisted tokens. They would override the config at every later reload.
pub fn may_remove_tokens(state: &MonitorState) -> bool {
    let limit = &state.read_limit;
    limit.persistence() == TokenPersistence::Forced
        && (limit.lifted_at()).is_some_and(|at| state.now() >= at + TOKEN_REMOVAL_DELAY)
}

/// The warning for a limit that reloads have not lifted. The server is never restarted for that:
/// a slow reload looks like a failed one, and a config that fails a reload also fails a start.
pub(super) fn warning(state: &MonitorState) -> Option<Failure> {
    let message = "this server still refuses reads, because Consul has not reloaded its config. \
                   Search the agent's log for \"Reload config failed\", and correct the config \
                   before you restart the server. If a wrapper deletes a config file after the \
                   start, set CONVENE_REFUSE_READS_UNTIL_READY=false instead";
    (state.read_limit.refusing_after_reload_for() >= RELOAD_TIMEOUT)
        .then(|| Failure::new(Reason::ReadsRefused, message))
}
