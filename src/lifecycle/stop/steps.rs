//! The loop of a restart or a leave: observe, apply the [rules](convene_rules::stop), and run the
//! step.

use super::leadership::transfer;
use super::{POLL_INTERVAL, Shutdown};
use crate::lifecycle::cluster::remove::remove_scaled_down_peers;
use crate::lifecycle::cluster::restart_lock;
use crate::lifecycle::rejoin::join_running_servers;
use convene_kubernetes::Error;
use convene_kubernetes::ownership::lock_collision;
use convene_kubernetes::restart_lock::Attempt;
use convene_report::Reason;
use convene_report::log::DecisionLog;
use convene_rules::explain;
use convene_rules::stop::cause::Cause;
use convene_rules::stop::observation::LockResult;
use convene_rules::stop::timing::QUICK_TIMEOUT;
use convene_rules::stop::wait::WaitNotices;
use convene_rules::stop::{NextLeader, ShutdownStep, Verdict, WaitReason};
use convene_rules::view::ServerAddrs;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

/// The delay before each attempt to remove scaled-down servers during a wait. A running one may
/// first transfer leadership, and briefly looks dead because it reports no leader.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3);
/// How often the last voter looks for a remaining server.
const JOIN_INTERVAL: Duration = Duration::from_secs(1);

impl Shutdown<'_> {
    /// Runs steps until the rules reach a verdict.
    pub(super) async fn run_rules(&mut self) -> Verdict {
        let mut decisions = DecisionLog::new("shutdown");
        let mut notices = WaitNotices::default();
        let mut next_cleanup = self.started.elapsed() + CLEANUP_INTERVAL;
        loop {
            let observed = self.observe().await;
            let now = self.started.elapsed();
            let step = self.progress.advance(observed, now);
            decisions.record(|| explain::shutdown(&self.progress, step));
            if let Some(notice) = notices.update(&self.progress, step, now) {
                self.report_wait(notice);
            }
            // In the init container form, no other process removes a dead peer for minutes.
            if now >= next_cleanup
                && let Some(deadline) = self.progress.cleanup_deadline(step)
            {
                let cleanup = remove_scaled_down_peers(self.context, &self.local.agent);
                let _ = timeout_at(self.started + deadline, cleanup).await;
                next_cleanup = self.started.elapsed() + CLEANUP_INTERVAL;
            }
            match step {
                // A server that returns looks only for the remaining Pods, and so misses this one.
                ShutdownStep::Wait(WaitReason::RemainingServer) => {
                    join_running_servers(self.context).await;
                    sleep(JOIN_INTERVAL).await;
                }
                ShutdownStep::Wait(_) | ShutdownStep::WaitForOthersToLeave => {
                    sleep(POLL_INTERVAL).await
                }
                ShutdownStep::CancelLeave(_) => {}
                ShutdownStep::TransferLeadership(choice) => {
                    let succeeded = self.transfer_leadership(choice).await;
                    self.progress
                        .record_transfer(succeeded, self.started.elapsed());
                }
                ShutdownStep::TakeLock => self.take_lock().await,
                ShutdownStep::Finish(verdict) => return verdict,
            }
        }
    }

    /// Makes one attempt to take the restart lock. The server releases it once it is ready again:
    /// see [`crate::lifecycle::cluster::confirm`].
    async fn take_lock(&mut self) {
        // Before leaving for good, remove scaled-down servers that are not running, because they
        // would still count toward the quorum size.
        if !self.progress.lock().is_requested() && self.cause.is_permanent_removal() {
            remove_scaled_down_peers(self.context, &self.local.agent).await;
        }
        // Allow at least one attempt, even if the grace period is very short.
        let time_limit = self
            .progress
            .lock_deadline()
            .max(self.started.elapsed() + QUICK_TIMEOUT);
        let lock = timeout_at(self.started + time_limit, self.request_lock())
            .await
            .unwrap_or(LockResult::Unknown);
        if let LockResult::HeldBy(server) = &lock
            && self.progress.lock().result() != Some(&lock)
        {
            info!(reason = %Reason::RestartLockHeld, server, "waiting for another server to release the restart lock");
        }
        let finished_at = self.progress.lock().finished_at();
        self.progress
            .record_lock(lock.clone(), self.started.elapsed());
        // A repeated request that changes nothing is not reported as a step.
        if finished_at.is_some() && finished_at == self.progress.lock().finished_at() {
            return;
        }
        match lock {
            LockResult::Taken => {
                self.record_step("lock", "restart lock taken", self.started);
                self.update_state(|state| state.restarting = true);
            }
            LockResult::Skipped => {}
            _ if self.progress.lock().finished_at().is_none() => sleep(POLL_INTERVAL).await,
            _ => self.record_step("lock", "continued without the restart lock", self.started),
        }
    }

    /// Requests the restart lock, and takes it over from a holder that is overdue or has departed.
    async fn request_lock(&self) -> LockResult {
        // `Cause::Unknown` means that the Kubernetes API is unavailable, so skip the lock then.
        if self.cause == Cause::Unknown {
            return LockResult::Skipped;
        }
        let Some(lock) = restart_lock(self.context) else {
            return LockResult::Skipped;
        };
        let stale_holder = match self.progress.overdue_holder() {
            Some(holder) => Some(holder),
            None => self.departed_lock_holder().await,
        };
        let error = match lock.take(stale_holder).await {
            Ok(Attempt::Taken) => return LockResult::Taken,
            Ok(Attempt::HeldBy(holder)) => return LockResult::HeldBy(holder),
            Ok(Attempt::Foreign) => {
                warn!(reason = %Reason::NameCollision, "{}", lock_collision(&lock.name));
                return LockResult::Skipped;
            }
            Err(error) => error,
        };
        if self.context.may_log() {
            info!(%error, "could not take the restart lock");
        }
        if error.is_forbidden()
            || matches!(error, Error::Unauthorized(_) | Error::NamespaceTerminating)
        {
            return LockResult::Skipped;
        }
        if error.is_throttled() {
            return LockResult::Throttled;
        }
        LockResult::Unknown
    }

    /// Transfers leadership with a short timeout, because the other servers may be stopping too.
    pub(super) async fn transfer_leadership_quickly(&mut self) {
        let deadline = self.deadline().min(Instant::now() + QUICK_TIMEOUT);
        let _ = timeout_at(
            deadline,
            self.transfer_leadership(NextLeader::FurthestFromRestart),
        )
        .await;
    }

    /// Transfers leadership if this server is the leader. Returns whether another server took over.
    pub(super) async fn transfer_leadership(&mut self, choice: NextLeader) -> bool {
        let started = Instant::now();
        // With a Kubernetes client, `transfer` prefers servers that have not just restarted,
        // because connections to a restarted server's Service can hang. That matters only with
        // per-Pod Services.
        let kube = if self.state.has_stable_address {
            self.context.kube.client().ok()
        } else {
            None
        };
        let transfer_result = transfer(kube, &self.local, choice, &ServerAddrs::new()).await;
        if transfer_result
            .as_ref()
            .is_err_and(convene_consul::Error::is_denied)
        {
            warn!(
                reason = %Reason::TokenMissing,
                "Consul denied the leadership transfer, so writes may pause for an election. Give \
                 convene a token with operator = \"write\""
            );
        }
        let outcome = match &transfer_result {
            Ok(None) => return false,
            Ok(Some(name)) => format!("leadership transferred to {name}"),
            Err(error) => format!("leadership not transferred: {error}"),
        };
        self.record_step("leadership", &outcome, started);
        transfer_result.is_ok()
    }
}
