//! The steps that a restart and a leave share: take the restart lock, wait for the other servers,
//! and transfer leadership.

use super::leadership::{self, NextLeader};
use super::other_voters::{OtherVoters, storing_voters};
use super::{KUBERNETES_TIMEOUT, LEADERLESS_TIMEOUT, POLL_INTERVAL, QUICK_TIMEOUT, Shutdown};
use crate::server::cluster::restart_lock;
use convene_consul::Error;
use convene_kubernetes as kubernetes;
use convene_report::{Reason, chain};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

/// How the wait for the restart lock has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    Taken,
    /// The server goes on without the lock: the Kubernetes API refuses or fails, or there is no
    /// leader.
    Skipped,
    /// Another server still had the lock when the time was up.
    HeldByAnother,
}

/// Another server that has the restart lock.
struct Holder {
    server: String,
    /// When this server first saw that holder.
    since: Instant,
}

impl Shutdown<'_> {
    /// Takes the restart lock, and takes it over from a server that holds it for half the grace
    /// period. Skips it if there is no leader for a while, since the holder might be waiting for
    /// this server. The server releases the lock after its next start: see
    /// [`crate::server::cluster::confirm`].
    pub(super) async fn take_lock(&mut self, until: Instant) -> Lock {
        let Some(lock) = restart_lock(self.context) else {
            return Lock::Skipped;
        };
        let begun = Instant::now();
        let mut holder: Option<Holder> = None;
        let mut api_answered = begun;
        let mut last_leader = begun;
        loop {
            let overdue = holder
                .as_ref()
                .filter(|holder| holder.since.elapsed() >= self.grace_period / 2)
                .map(|holder| holder.server.as_str());
            // A write can be slower than a short grace period.
            let limit = until.max(Instant::now() + QUICK_TIMEOUT);
            let Ok(taken) = timeout_at(limit, lock.take(overdue)).await else {
                return holder.map_or(Lock::Skipped, |_| Lock::HeldByAnother);
            };
            match taken {
                Ok(None) => {
                    self.step("lock", "restart lock taken", begun);
                    self.remember(|state| state.restarting = true);
                    return Lock::Taken;
                }
                Ok(Some(server)) => {
                    api_answered = Instant::now();
                    if holder.as_ref().is_none_or(|holder| holder.server != server) {
                        info!(
                            reason = %Reason::RestartLockHeld, server,
                            "waiting until another server has restarted"
                        );
                        holder = Some(Holder {
                            server,
                            since: api_answered,
                        });
                    }
                    if self.is_leaderless_too_long(&mut last_leader).await {
                        let text = "continued without the restart lock, since there is no leader";
                        self.step("lock", text, begun);
                        return Lock::Skipped;
                    }
                }
                Err(error)
                    if error.is_forbidden()
                        || error.is_unauthorized()
                        || matches!(error, kubernetes::Error::NamespaceTerminating) =>
                {
                    info!(%error, "continuing without the restart lock");
                    return Lock::Skipped;
                }
                Err(error) if api_answered.elapsed() >= KUBERNETES_TIMEOUT => {
                    self.step(
                        "lock",
                        &format!("continued without the restart lock: {error}"),
                        begun,
                    );
                    return Lock::Skipped;
                }
                Err(_) => {}
            }
            if Instant::now() >= until {
                return match holder {
                    Some(_) => Lock::HeldByAnother,
                    None => Lock::Skipped,
                };
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until `enough` accepts the state of the other servers. Gives up after
    /// [`LEADERLESS_TIMEOUT`] without a leader, since the quorum is lost anyway then.
    pub(super) async fn wait_for_others(
        &mut self,
        until: Instant,
        enough: impl Fn(&OtherVoters) -> bool,
    ) -> OtherVoters {
        let begun = Instant::now();
        let mut last_leader = begun;
        loop {
            let is_lost = self.is_leaderless_too_long(&mut last_leader).await;
            let others = storing_voters(&self.agent, &self.own).await;
            let is_enough = enough(&others);
            if is_enough || is_lost || Instant::now() >= until || self.is_uninstalled().await {
                if !is_enough || begun.elapsed() >= POLL_INTERVAL * 2 {
                    self.step("voters", &others.to_string(), begun);
                }
                return others;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the agent for its leader, and returns whether it has had none for too long. Updates
    /// `last_leader` if the agent names a leader, or is too slow to answer.
    async fn is_leaderless_too_long(&self, last_leader: &mut Instant) -> bool {
        if let Ok(Some(_)) | Err(Error::Timeout { .. }) = self.agent.leader().await {
            *last_leader = Instant::now();
        }
        last_leader.elapsed() >= LEADERLESS_TIMEOUT
    }

    /// Transfers leadership if that is quick. The other servers may be stopping too.
    pub(super) async fn transfer_leadership_quickly(&mut self) {
        let transfer = self.transfer_leadership(NextLeader::RestartsLast);
        let _ = timeout(QUICK_TIMEOUT, transfer).await;
    }

    /// Transfers leadership if this server leads. Returns whether another server has taken over.
    pub(super) async fn transfer_leadership(&mut self, choice: NextLeader) -> bool {
        if self.is_transfer_denied {
            return false;
        }
        let begun = Instant::now();
        // Only a connection to a server's own Service can hang after its return.
        let kube = self
            .context
            .kube
            .as_ref()
            .filter(|_| self.state.outlives_pod);
        let transferred = leadership::transfer(kube, &self.agent, &self.own, choice).await;
        let text = match &transferred {
            Ok(None) => return false,
            Ok(Some(name)) => format!("leadership transferred to {name}"),
            Err(error) => {
                self.is_transfer_denied = error.is_denied();
                format!("leadership not transferred: {}", chain(error))
            }
        };
        self.step("leadership", &text, begun);
        transferred.is_ok()
    }
}
