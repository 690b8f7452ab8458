//! What convene does while the agent runs. One loop asks the [`rules`] what is due, and runs these
//! tasks beside each other, so that a slow one stalls nothing. Each task adds what it has found to
//! the [`history`]. The probes read the same history: see [`observer`].

pub mod auto_repair;
mod failover;
pub mod history;
pub mod observer;
pub mod restart_cause;
pub mod rules;
pub mod schedule;
mod search;
mod tasks;
pub mod witnesses;

use crate::server::context::Context;
use crate::server::thread::Thread;
use convene_report::{Failure, Reason};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use history::{Condition, History};
use observer::Observer;
use restart_cause::RestartCause;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;
use tracing::warn;

/// How often to ask the rules while no task ends.
const TICK: Duration = Duration::from_millis(250);

/// The monitor of one run of the agent.
#[derive(Clone)]
pub struct Monitor {
    pub context: Arc<Context>,
    pub observer: Arc<Observer>,
    /// The thread of the start and the stop.
    pub thread: Thread,
    /// The port at which the other servers tell of their disks.
    pub probe_port: Option<u16>,
}

impl Monitor {
    /// Runs until the agent must be restarted, and returns why.
    pub async fn run(&self) -> RestartCause {
        // The probes have also asked while no agent ran.
        self.history().note(Condition::ApiRefuses, false);
        let mut running = FuturesUnordered::new();
        let mut told = Vec::new();
        loop {
            let verdict = {
                let mut history = self.history();
                let verdict = rules::decide(&history);
                // A request that is skipped now must not fire when auto-repair is enabled again.
                history.wanted_restart = None;
                verdict
            };
            if let Some(restart) = verdict.restart {
                return restart;
            }
            for task in verdict.tasks {
                running.push(self.observer.track(task, self.perform(task)));
            }
            let api_answer = self.history().api_answer;
            for warning in &verdict.warnings {
                // An API can fail in several ways, which need different fixes.
                let way = (warning.reason == Reason::AgentUnavailable).then_some(api_answer);
                let topic = (warning.reason, way);
                if !told.contains(&topic) {
                    self.warn(warning.clone());
                    told.push(topic);
                }
            }
            told.retain(|(reason, _)| verdict.warnings.iter().any(|it| it.reason == *reason));
            tokio::select! {
                Some(()) = running.next() => {}
                () = sleep(TICK) => {}
            }
        }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.observer.history()
    }

    /// Logs a warning, and writes its Event in the background.
    fn warn(&self, Failure { reason, message }: Failure) {
        // An agent that only starts slowly is no Event.
        if reason == Reason::AgentUnavailable {
            return warn!(%reason, "{message}");
        }
        let events = self.context.events.clone();
        tokio::spawn(async move { events.warn(reason, &message).await });
    }
}
