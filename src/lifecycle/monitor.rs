//! Monitors the running agent and repairs it when necessary.
//!
//! One loop evaluates the [`rules`] and runs the tasks that are due. Tasks run concurrently, so a
//! slow one blocks nothing else. Each layer depends only on those above it:
//!
//! | layer | modules | job |
//! |---|---|---|
//! | observations | [`super::observe`] | query the agent, the disk, the peers and Kubernetes |
//! | state and rules | [`convene_rules::monitor`] | remember the results, and decide which queries and actions are due |
//! | actions | [`queries`], `tasks`, `search`, `step_down`, [`disk_status`], `read_limit`, `tokens` | run them and record the results |
//!
//! The HTTP probes and `convene check` read the same state through [`AgentObserver`].

pub mod disk_status;
pub mod queries;
mod read_limit;
mod search;
mod step_down;
mod tasks;
mod tokens;

use crate::lifecycle::context::DisklessContext;
use crate::lifecycle::worker::VolumeWorker;
use convene_consul::credentials::Secret;
use convene_report::log::DecisionLog;
use convene_report::{Failure, Reason};
use convene_rules::explain;
use convene_rules::monitor as rules;
use convene_rules::monitor::restart_cause::RestartCause;
use convene_rules::monitor::schedule::Task;
use convene_rules::monitor::state::MonitorState;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use queries::AgentObserver;
use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, SystemTime};
use tokio::time::sleep;
use tracing::warn;

/// The rules are evaluated whenever a task finishes, and at least this often.
const TICK: Duration = Duration::from_millis(250);

/// The monitor for one run of the agent, which lasts until the agent exits or is restarted.
#[derive(Clone)]
pub struct Monitor {
    pub context: Arc<DisklessContext>,
    pub observer: Arc<AgentObserver>,
    /// Shared with startup and shutdown, so that their writes never overlap with the monitor's.
    pub worker: VolumeWorker,
    /// The port on which peers serve `/disk`, assumed to be the same as this server's.
    pub probe_port: Option<u16>,
    /// The agent's recovery token while it has the read limit, if it has ACLs.
    pub recovery_token: Option<Secret>,
    /// The modification time of any `acl-tokens.json` at a start with the read limit.
    pub old_tokens_modified: Option<SystemTime>,
}

impl Monitor {
    /// Runs until the agent must be restarted, and returns the cause.
    pub async fn run(&self) -> RestartCause {
        self.state().agent.record_process_start();
        let mut running_tasks = FuturesUnordered::new();
        let mut reported_warnings = Vec::new();
        let mut decisions = DecisionLog::new("monitor");
        loop {
            let due = {
                let mut state = self.state();
                let due = rules::decide(&state);
                decisions.record(|| explain::monitor(&state, &due));
                // Drop the restart request after each evaluation. Otherwise a request that was
                // ignored while auto-repair was disabled would take effect once it is enabled
                // again.
                state.restart.clear_request();
                due
            };
            if let Some(restart) = due.restart {
                return restart;
            }
            for task in due.tasks {
                running_tasks.push(self.observer.track(task, self.perform(task)));
            }
            let http_leader_status = self.state().agent.http_leader_status();
            for warning in &due.warnings {
                // The HTTP API can fail in several ways, each with its own fix, so report each one.
                let http_status =
                    (warning.reason == Reason::AgentUnavailable).then_some(http_leader_status);
                let key = (warning.reason, http_status);
                if !reported_warnings.contains(&key) {
                    self.warn(warning.clone());
                    reported_warnings.push(key);
                }
            }
            // Forget the warnings that have cleared, so that a recurrence is reported again.
            reported_warnings
                .retain(|(reason, _)| due.warnings.iter().any(|warning| warning.reason == *reason));
            tokio::select! {
                Some(()) = running_tasks.next() => {}
                () = sleep(TICK) => {}
            }
        }
    }

    /// Runs only the tasks that lift the read limit, because a shutdown can take minutes.
    pub async fn run_during_shutdown(&self) -> Infallible {
        if !self.state().read_limit.is_lifting() {
            // The signal may have cancelled this task before its request.
            self.state().expedite(Task::LiftReadLimit);
        }
        let mut running_tasks = FuturesUnordered::new();
        while self.state().read_limit.is_active() {
            let tasks = rules::read_limit::shutdown_tasks(&self.state());
            for task in tasks {
                running_tasks.push(self.observer.track(task, self.perform(task)));
            }
            tokio::select! {
                Some(()) = running_tasks.next() => {}
                () = sleep(TICK) => {}
            }
        }
        pending().await
    }

    pub fn state(&self) -> MutexGuard<'_, MonitorState> {
        self.observer.state()
    }

    /// Logs a warning and publishes it as an Event in the background.
    fn warn(&self, Failure { reason, message }: Failure) {
        // The agent may just be starting slowly, or the token may still be being created. Neither
        // merits an Event.
        if matches!(
            reason,
            Reason::AgentUnavailable | Reason::TokenMissing | Reason::TokenUnknown
        ) {
            return warn!(%reason, "{message}");
        }
        let events = self.context.events.clone();
        tokio::spawn(async move { events.warn(reason, &message).await });
    }
}
