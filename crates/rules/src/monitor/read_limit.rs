//! Decides when to lift the [read limit](crate::start::read_limit), and what to do if that fails.

use super::state::{LogProgress, MonitorState};
use convene_report::{Failure, Reason};
use std::time::Duration;

/// How long a server may refuse reads after its agent first responded. Without a leader it never
/// applies its log. This is a leader's only cap too: with 5 s, a long log gave wrong answers.
const MAX_DURATION: Duration = Duration::from_secs(30);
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

/// Why convene lifts the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiftTrigger {
    Applied,
    /// The applied index is hidden, and the server is the leader.
    Leader,
    /// The applied index is hidden, and the server is otherwise ready.
    Ready,
    Timeout,
    Shutdown,
}

/// Returns why the running server must stop refusing reads now, if it must.
pub fn lift_trigger(state: &MonitorState) -> Option<LiftTrigger> {
    let limit = &state.read_limit;
    let running_since = limit
        .responded_at()
        .unwrap_or(limit.set_at() + START_TIMEOUT);
    match limit.progress() {
        _ if !limit.is_active() => None,
        LogProgress::Applied => Some(LiftTrigger::Applied),
        LogProgress::Hidden if state.is_leader() => Some(LiftTrigger::Leader),
        LogProgress::Hidden if state.ready_apart_from_read_limit().is_ok() => {
            Some(LiftTrigger::Ready)
        }
        _ => (state.now() >= running_since + MAX_DURATION).then_some(LiftTrigger::Timeout),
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

/// Whether a shutdown must request a reload. It never repeats a request, because the signal that
/// stops the agent would have to wait for another reload.
pub fn must_reload_for_shutdown(state: &MonitorState) -> bool {
    let limit = &state.read_limit;
    limit.is_active() && !limit.is_lifting() && limit.responded_at().is_some()
}

/// Whether this server is a leader that keeps refusing reads, and another voter could replace it.
pub fn is_limited_leader(state: &MonitorState) -> bool {
    state.is_leader()
        && state.read_limit.refusing_as_leader_for() >= LEADER_TIMEOUT
        && state.replication.view().voters().len() > 1
}

/// Whether to restart a limited leader that could not transfer its leadership. A config that fails
/// a reload also fails a start, so the other servers must have a quorum without this one.
pub fn may_restart_leader(state: &MonitorState) -> bool {
    is_limited_leader(state) && super::is_majority_caught_up(state)
}

/// The warning for a limit that reloads have not lifted. A follower is never restarted for that,
/// because it still votes.
pub(super) fn warning(state: &MonitorState) -> Option<Failure> {
    let message = "this server still refuses reads, because Consul has not reloaded its config. \
                   Search the agent's log for \"Reload config failed\", and correct the config \
                   before you restart the server";
    (state.read_limit.refusing_after_reload_for() >= RELOAD_TIMEOUT)
        .then(|| Failure::new(Reason::ReadsRefused, message))
}
