//! Finishes a shutdown in which the server keeps its vote.

use super::{POLL_INTERVAL, Shutdown, leave_failure};
use crate::lifecycle::observe::port;
use convene_report::{Failure, Reason};
use convene_rules::stop::cause::{Cause, ShutdownMode};
use convene_rules::stop::withdrawal::is_planned_restart;
use convene_rules::stop::{CancelReason, KeepVoteReason, NextLeader};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::info;

/// How long to wait for the per-Pod Service to start refusing connections.
const SERVICE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

impl Shutdown<'_> {
    /// Runs the remaining steps, and returns the reason for the final Event.
    pub(super) async fn keep_vote(&mut self, why: KeepVoteReason) -> Result<Reason, Failure> {
        match why {
            KeepVoteReason::RestartIsSafe | KeepVoteReason::AddressesChanged => {
                self.restart(why).await
            }
            KeepVoteReason::QuorumUnconfirmed => {
                self.may_break_quorum = true;
                self.steps
                    .push("could not confirm a quorum without this server".to_owned());
                self.restart(why).await
            }
            KeepVoteReason::NotInCluster => Ok(Reason::Restarting),

            KeepVoteReason::LastServer => {
                Ok(self.stop_now("this is the last server in the cluster, so it keeps its data"))
            }
            KeepVoteReason::AllTerminating => Ok(self
                .stop_now("all other servers are shutting down too, so this one keeps its vote")),
            KeepVoteReason::ExternalVotersTerminating => Ok(self.stop_now(
                "the voters outside this StatefulSet are shutting down too, so this server keeps \
                 its vote",
            )),
            KeepVoteReason::LeaderTerminating => Ok(self.stop_now(
                "the previous leader is shutting down too, so all servers may be, and this one \
                 keeps its vote",
            )),
            KeepVoteReason::FirstOrdinalDown => {
                // Only this server and the first ordinal are known to be stopping. In a cluster of
                // five, the other three may keep running and need a leader.
                self.transfer_leadership_quickly().await;
                Ok(self.stop_now(
                    "the server with the first ordinal is down, so all servers may be shutting \
                     down, and this one keeps its vote",
                ))
            }

            KeepVoteReason::LeaveIsUnsafe => Err(leave_failure(&format!(
                "the remaining voters would have no quorum: {}",
                self.voter_summary()
            ))),
            KeepVoteReason::OutOfTime => Err(leave_failure("the grace period ran out")),
        }
    }

    /// Finishes without any further step. The explanation appears in the final Event.
    fn stop_now(&mut self, explanation: &str) -> Reason {
        self.steps.push(explanation.to_owned());
        Reason::Stopping
    }

    /// Finishes the shutdown of a server that is expected to return to a running cluster.
    async fn restart(&mut self, why: KeepVoteReason) -> Result<Reason, Failure> {
        let lock_finished_at =
            self.started + self.progress.lock().finished_at().unwrap_or_default();
        // Report the wait for the other voters only if it took noticeable time.
        if lock_finished_at.elapsed() >= POLL_INTERVAL * 2 {
            self.record_step("voters", &self.voter_summary(), lock_finished_at);
        }
        let _ = timeout_at(self.deadline(), self.prepare_restart(why)).await;
        match self.progress.cancel_reason() {
            Some(CancelReason::LockHeld) => {
                return Err(leave_failure("another server holds the lock"));
            }
            Some(CancelReason::FirstOrdinal) => {
                let why = "this server has the first ordinal, which no scale-down removes, so it \
                           keeps its vote";
                self.steps.push(why.to_owned());
            }
            None => {}
        }
        Ok(Reason::Restarting)
    }

    /// Runs the final steps of a restart, once it is this server's turn.
    async fn prepare_restart(&mut self, why: KeepVoteReason) {
        // Skip these steps on a leader that cannot commit. It cannot transfer leadership either,
        // and writes are down until it exits.
        let is_stalled_leader =
            self.progress.is_waiting_futile() && self.progress.observed().cluster.is_leader();
        if !is_stalled_leader {
            self.transfer_leadership(NextLeader::FurthestFromRestart)
                .await;
            if self.mode() == ShutdownMode::Restart && self.cause != Cause::Unknown {
                self.remove_from_service().await;
            }
            if self.may_withdraw && is_planned_restart(why, self.mode(), self.cause) {
                self.withdraw().await;
            }
        }
        let step_durations = std::mem::take(&mut self.durations);
        self.update_state(|state| state.last_restart = step_durations);
    }

    /// Removes this Pod from its per-Pod Service, so that connections from peers are refused
    /// immediately instead of hanging.
    async fn remove_from_service(&mut self) {
        if !self.state.has_stable_address || !self.progress.params().is_in_pod {
            return;
        }
        let Some(address) = self.local.advertised else {
            return;
        };
        let started = Instant::now();
        if let Err(error) = self.context.pod.remove_from_service().await {
            info!(%error, "could not remove this Pod from its Service");
            return;
        }
        while started.elapsed() < SERVICE_REMOVAL_TIMEOUT && port::accepts(address).await {
            sleep(POLL_INTERVAL / 5).await;
        }
        self.record_step("service", "this Pod was removed from its Service", started);
    }

    /// Summarizes the voters in the latest observation, for messages.
    fn voter_summary(&self) -> String {
        let cluster = &self.progress.observed().cluster;
        if cluster.peers.is_none() {
            return "neither the agent's API nor its RPC port responded".to_owned();
        }
        format!(
            "{} other servers were caught up with a leader, and the cluster has {} voters",
            cluster.healthy_voters().len(),
            cluster.voters().len()
        )
    }
}
