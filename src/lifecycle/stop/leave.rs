//! Makes the agent leave, waits until it is removed from the Raft configuration, and records that.

use super::leadership::transfer;
use super::{POLL_INTERVAL, Shutdown, leave_failure};
use crate::lifecycle::cluster::confirm::confirm_removals;
use crate::lifecycle::cluster::record::record;
use crate::lifecycle::cluster::restart_lock;
use crate::lifecycle::gossip;
use crate::lifecycle::observe::vote::check_agent_is_local;
use crate::lifecycle::observe::{agent_self_with_retries, port};
use convene_consul::Error;
use convene_consul::config::command::RunningAgent;
use convene_consul::raft_files::RaftFiles;
use convene_report::log::DecisionLog;
use convene_report::{Failure, Reason, error_chain};
use convene_rules::explain;
use convene_rules::monitor::check_error::unavailable_failure;
use convene_rules::stop::cause::Cause;
use convene_rules::stop::removal::{
    AgentPeers, LeaveStatus, Removal, RemovalObservation, RemovalStep,
};
use convene_rules::stop::timing::{LEAVE_RESERVE, QUICK_TIMEOUT, REPORT_TIMEOUT};
use convene_rules::stop::{KeepVoteReason, NextLeader};
use convene_rules::view::ServerAddrs;
use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

/// The time for updating the cluster marker before a leave if the grace period has none to spare.
const MIN_RECORD_TIME: Duration = Duration::from_millis(500);

impl Shutdown<'_> {
    /// Fails if no agent is running, or if the responding agent belongs to another server.
    pub(super) async fn require_own_agent(&self) -> Result<(), Failure> {
        match self.local.agent.agent_self().await {
            Ok(agent_self) => check_agent_is_local(&agent_self, Some(&self.state)),
            Err(error) if error.is_refused() => Err(unavailable_failure(&error)),
            Err(_) => Ok(()),
        }
    }

    /// Transfers leadership and leaves. This may use the whole remaining grace period, because the
    /// other voters could lose quorum if the agent stopped before its removal.
    pub(super) async fn leave(&mut self) -> Result<Reason, Failure> {
        if let Some(since) = self.progress.waiting_for_leaves_since() {
            self.record_step(
                "others",
                "let other servers leave first",
                self.started + since,
            );
        }
        self.transfer_leadership(NextLeader::FirstOrdinal).await;
        let response = agent_self_with_retries(
            &self.local.agent,
            self.started + self.progress.lock_deadline(),
        )
        .await;
        let agent_self = response.as_ref().ok();
        if let Some(agent_self) = agent_self {
            check_agent_is_local(agent_self, Some(&self.state))?;
        }
        self.record_intent_to_leave().await;

        if self.cause == Cause::ConveneRemoved {
            self.preserve_known_peers();
        }
        let started = Instant::now();
        let until = self.started
            + self
                .progress
                .params()
                .grace_period
                .saturating_sub(REPORT_TIMEOUT);
        let node_id = agent_self.map(|agent_self| agent_self.config.node_id.as_str());
        let limit = until - started;
        let mut removal = Removal::new(self.local.own_addresses.clone(), node_id.is_some(), limit);
        let status = tokio::select! {
            Err(failure) = self.request_leave(agent_self.is_some(), limit) => return Err(failure),
            status = timeout(limit, self.wait_until_removed(&mut removal, node_id)) => status,
        };
        self.leave_status = status.unwrap_or(removal.status());
        match self.leave_status {
            LeaveStatus::Left => {
                self.record_step("leave", "left the cluster", started);
                Ok(Reason::Left)
            }
            LeaveStatus::StillVoter => self.keep_vote(KeepVoteReason::LastServer).await,
            LeaveStatus::Unknown => Err(leave_failure("its removal was not confirmed in time")),
            LeaveStatus::Interrupted => {
                Err(leave_failure("its agent exited in the middle of the leave"))
            }
        }
    }

    /// Marks this server's data as possibly stale, unless that would take the time reserved for the
    /// leave. A failure is harmless, because the result of the leave is recorded afterwards.
    async fn record_intent_to_leave(&self) {
        let recording = async {
            if let Ok(marker) = record(self.context, |ledger| ledger.leave()).await {
                // No peer may remain to confirm the removals of other servers.
                let _ = confirm_removals(self.context, &self.local.agent, marker).await;
            }
        };
        let limit = self
            .progress
            .params()
            .grace_period
            .saturating_sub(LEAVE_RESERVE + self.started.elapsed())
            .max(MIN_RECORD_TIME);
        if timeout(limit, recording).await.is_err() {
            info!(
                reason = %Reason::KubernetesUnavailable,
                "timed out updating the cluster marker; leaving anyway"
            );
        }
    }

    /// Requests the leave through Consul's API, and falls back to a signal.
    async fn request_leave(&self, api_responded: bool, limit: Duration) -> Result<(), Failure> {
        self.context.is_agent_stopping.store(true, SeqCst);
        match self.local.agent.leave(limit).await {
            Err(
                error @ Error::Status {
                    status: 401 | 403 | 429,
                    ..
                },
            ) => self.leave_by_signal(&error),
            Err(error) if !api_responded => self.leave_by_signal(&error),
            // An agent that has left may exit before it responds.
            _ => Ok(()),
        }
    }

    /// Makes the agent leave with SIGINT, which needs no ACL token. convene sets
    /// `skip_leave_on_interrupt` to false for every server whose API may reject the leave, but an
    /// agent flag can override that setting after `convene init`.
    fn leave_by_signal(&self, api_error: &Error) -> Result<(), Failure> {
        let signal_error = match RunningAgent::find(&self.context.data.path) {
            None => "the agent's process is not in this container".to_owned(),
            Some(agent) if !agent.leaves_on_interrupt() => {
                "skip_leave_on_interrupt is set".to_owned()
            }
            Some(agent) => match kill(agent.pid, Signal::SIGINT) {
                Ok(()) => {
                    info!(signal = %Signal::SIGINT, "falling back to a signal to leave: {}", error_chain(api_error));
                    return Ok(());
                }
                Err(error) => error.to_string(),
            },
        };
        let message = format!(
            "could not leave through Consul's API ({}) or with SIGINT ({signal_error}). With ACLs, \
             set CONSUL_HTTP_TOKEN_FILE to a file with a token that has agent:write",
            error_chain(api_error)
        );
        Err(Failure::new(Reason::NotLeft, message))
    }

    /// Observes the leave, and runs the steps of the [`Removal`] rule until it finishes.
    async fn wait_until_removed(
        &self,
        removal: &mut Removal,
        node_id: Option<&str>,
    ) -> LeaveStatus {
        let others = self.progress.observed().cluster.voters_with_leader();
        let (started, mut decisions) = (Instant::now(), DecisionLog::new("leave"));
        loop {
            let observed = self.observe_removal(removal, &others).await;
            let step = removal.advance(&observed, started.elapsed());
            decisions.record(|| explain::removal(removal, &observed, step));
            match step {
                RemovalStep::Finish(status) => return status,
                RemovalStep::ReadLog => return removal.finish_with_log(&self.peers_in_log().await),
                RemovalStep::RequestRemoval => {
                    self.request_removal(&others, node_id.unwrap_or_default())
                        .await;
                }
                RemovalStep::Wait => {}
            }
            // A terminating leader may have picked this server as its successor. A leader cannot
            // remove itself, so pass leadership on.
            let _ = transfer(
                None,
                &self.local,
                NextLeader::FirstOrdinal,
                &ServerAddrs::new(),
            )
            .await;
            sleep(POLL_INTERVAL / 2).await;
        }
    }

    async fn observe_removal(&self, removal: &Removal, others: &ServerAddrs) -> RemovalObservation {
        let statuses = port::query_statuses(&self.local.agent, others, Duration::MAX).await;
        let mut observed = RemovalObservation {
            reports: statuses
                .into_values()
                .map(|status| status.peers.unwrap_or_default())
                .collect(),
            agent: match self.local.raft_peers().await {
                Ok(peers) => AgentPeers::Reported(peers),
                Err(error) if error.is_refused() => AgentPeers::Exited,
                Err(_) => AgentPeers::Unknown,
            },
            has_left_gossip: None,
        };
        if removal.is_confirmed_by(&observed) {
            observed.has_left_gossip = self.has_left_gossip(others).await;
        }
        observed
    }

    /// Reads the Raft peers from the volume. Empty if that fails, or takes so long that it would
    /// put the final Event at risk.
    async fn peers_in_log(&self) -> ServerAddrs {
        let data = self.context.data.clone();
        let reading = spawn_blocking(move || data.read_raft(RaftFiles::read_peers));
        let peers = async {
            timeout(QUICK_TIMEOUT, reading)
                .await??
                .map_err(io::Error::other)
        };
        match peers.await {
            Ok(peers) => peers.iter().map(|peer| peer.address).collect(),
            Err(error) => {
                info!(
                    error = error_chain(&error),
                    "could not read the Raft log to confirm the leave"
                );
                ServerAddrs::new()
            }
        }
    }

    /// Tries each of `others` until one accepts the request to remove the Raft peer `id`.
    async fn request_removal(&self, others: &ServerAddrs, id: &str) {
        for peer in others {
            let Err(error) = port::remove_peer(&self.local.agent, *peer, id).await else {
                return;
            };
            info!(%peer, %error, "could not remove this leaving server's Raft peer");
        }
    }

    /// Whether any peer's gossip no longer lists this server as alive. `None` if no peer responded.
    async fn has_left_gossip(&self, others: &ServerAddrs) -> Option<bool> {
        let config = &self.context.config;
        let queries = others.iter().map(async |other| {
            let other = SocketAddr::new(other.ip(), config.serf_port());
            let members = gossip::members(self.context, other).await?;
            let mut own_entries = members
                .iter()
                .filter(|member| member.name == config.node_name());
            Some(!own_entries.any(|member| member.is_alive()))
        });
        let responses = Vec::from_iter(join_all(queries).await.into_iter().flatten());
        (!responses.is_empty()).then(|| responses.contains(&true))
    }

    /// Records a confirmed leave, and releases the restart lock if this server will not return.
    pub(super) async fn record_leave(&self) {
        let will_return = !self.cause.is_permanent_removal();
        if self.leave_status == LeaveStatus::Left
            && let Err(error) = record(self.context, |ledger| ledger.left(will_return)).await
        {
            return info!(error = error_chain(&error), "could not record the leave");
        }
        if !will_return
            && let Some(lock) = restart_lock(self.context)
            && let Err(error) = lock.release().await
        {
            info!(%error, "could not release the restart lock; the next server will take it over");
        }
    }
}
