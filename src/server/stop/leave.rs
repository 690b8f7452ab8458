//! Makes the agent leave, waits until the cluster has removed this server, and records that.

use super::leadership::{NextLeader, transfer};
use super::rules::StayReason;
use super::timing::{QUICK_TIMEOUT, REMOVAL_TIME, REPORT_TIMEOUT};
use super::{POLL_INTERVAL, Shutdown, not_left};
use crate::server::cluster::confirm::has_committed_peers;
use crate::server::cluster::record::record;
use crate::server::cluster::restart_lock;
use crate::server::gossip;
use crate::server::observe::vote::check_name;
use crate::server::observe::{describe, port, unavailable};
use crate::server::view::Servers;
use convene_consul::agent_command::RunningAgent;
use convene_consul::{AgentSelf, Error};
use convene_report::{Failure, Reason, chain};
use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::info;

/// How often to ask the leader again to remove this server.
const REMOVAL_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Whether a server has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaveStatus {
    /// It has left, and its own log says so.
    Left,
    /// It still votes, and may have the latest data.
    StillVoter,
    /// It has asked to leave, and nobody knows whether the others have removed it.
    Unknown,
    /// Its agent has exited in the middle of the leave, and the others still list it. Consul does
    /// that on any signal if a signal began the leave, also on SIGPIPE (hashicorp/consul#4708).
    Interrupted,
}

impl Shutdown<'_> {
    /// Fails if no agent runs, or if the agent that answers belongs to another server.
    pub(super) async fn check_agent(&self) -> Result<(), Failure> {
        match self.local.agent.describe().await {
            Ok(described) => check_name(&described, Some(&self.state)),
            Err(error) if error.is_refused() => Err(unavailable(&error)),
            Err(_) => Ok(()),
        }
    }

    /// Gives up leadership, and leaves. This gets all the time that is left: if the agent stopped
    /// before its removal, the others could lack a quorum.
    pub(super) async fn leave(&mut self) -> Result<Reason, Failure> {
        if let Some(since) = self.progress.yielding_since {
            self.step(
                "others",
                "let other servers leave first",
                self.begun + since,
            );
        }
        self.transfer_leadership(NextLeader::FirstOrdinal).await;
        let described = describe(
            &self.local.agent,
            self.begun + self.progress.lock_deadline(),
        )
        .await;
        let known = described.as_ref().ok();
        if let Some(known) = known {
            check_name(known, Some(&self.state))?;
        }
        // From now on, the data counts as possibly old. The result of the leave is recorded too, so
        // a failure does not matter here.
        let raft_peers = known
            .filter(|it| has_committed_peers(it))
            .map(AgentSelf::raft_peers)
            .unwrap_or_default();
        let _ = record(self.context, |ledger| ledger.leave(&raft_peers)).await;

        let begun = Instant::now();
        let until = self.begun
            + self
                .progress
                .params
                .grace_period
                .saturating_sub(REPORT_TIMEOUT);
        let id = known.map(|it| it.config.node_id.as_str());
        let mut left = LeaveStatus::Unknown;
        tokio::select! {
            Err(failure) = self.request_leave(known.is_some(), until - begun) => return Err(failure),
            _ = timeout_at(until, self.wait_until_removed(&mut left, id, until)) => {}
        }
        self.left = left;
        match left {
            LeaveStatus::Left => {
                self.step("leave", "left the cluster", begun);
                Ok(Reason::Left)
            }
            LeaveStatus::StillVoter => Ok(self.stay(StayReason::Last).await),
            LeaveStatus::Unknown => Err(not_left("its removal was not confirmed in time")),
            LeaveStatus::Interrupted => {
                Err(not_left("its agent has exited in the middle of the leave"))
            }
        }
    }

    /// Asks the agent to leave: by Consul's API, or else by a signal.
    async fn request_leave(&self, api_responded: bool, limit: Duration) -> Result<(), Failure> {
        match self.local.agent.leave(limit).await {
            Err(
                error @ Error::Status {
                    status: 401 | 403 | 429,
                    ..
                },
            ) => self.leave_by_signal(&error),
            Err(error) if !api_responded => self.leave_by_signal(&error),
            // An agent that has left may exit before it answers.
            _ => Ok(()),
        }
    }

    /// Sends SIGINT to the agent, if the agent leaves on that signal. This needs no token. convene
    /// configures every server in Kubernetes this way.
    fn leave_by_signal(&self, refusal: &Error) -> Result<(), Failure> {
        let why_not = match RunningAgent::find(&self.context.data.path) {
            None => "the agent's process is not in this container".to_owned(),
            Some(agent) if !agent.leaves_on_interrupt() => {
                "the agent has skip_leave_on_interrupt".to_owned()
            }
            Some(agent) => match kill(agent.pid, Signal::SIGINT) {
                Ok(()) => {
                    info!(signal = %Signal::SIGINT, "leaving by a signal: {}", chain(refusal));
                    return Ok(());
                }
                Err(error) => error.to_string(),
            },
        };
        let message = format!(
            "could not leave by Consul's API ({}), nor by SIGINT ({why_not}). With ACLs, set \
             CONSUL_HTTP_TOKEN_FILE to a file with a token that has agent:write",
            chain(refusal)
        );
        Err(Failure::new(Reason::NotLeft, message))
    }

    /// Waits until Raft and gossip no longer list this server, it is alone, or its agent has
    /// exited. `left` always has what is known so far. This server's own log must have the removal
    /// too, so that its data stays usable. The agent's own answer would take several seconds
    /// longer.
    async fn wait_until_removed(&self, left: &mut LeaveStatus, id: Option<&str>, until: Instant) {
        let others = self.progress.observed.cluster.led();
        let lacks_this = |peers: &Servers| !peers.is_empty() && peers.is_disjoint(&self.local.own);
        let mut next_request = (Instant::now() + REMOVAL_TIME).min(until - QUICK_TIMEOUT);
        let mut has_requested = false;
        loop {
            let reports = port::reports(&self.local.agent, &others, Duration::MAX).await;
            let is_removed = reports.values().flat_map(|it| &it.peers).any(lacks_this);
            let is_listed = !is_removed && !reports.is_empty();
            // Gossip can lose the message that this server leaves. If it was one of two voters, the
            // other one would have no quorum as soon as the agent ends. A request fails during an
            // election, so it is repeated.
            if let Some(id) = id.filter(|_| is_listed && Instant::now() >= next_request) {
                self.request_removal(&others, id).await;
                next_request += REMOVAL_RETRY_INTERVAL;
                has_requested = true;
            }
            match &self.local.raft_peers().await {
                Ok(peers) if is_removed && lacks_this(peers) => {
                    *left = LeaveStatus::Left;
                    // If the agent stopped before gossip knows, the catalog would keep a failed
                    // node. The leader removes a server by itself only after gossip has told it.
                    if self
                        .has_left_gossip(&others)
                        .await
                        .unwrap_or(!has_requested)
                    {
                        return;
                    }
                }
                // Nobody can remove the last server. The others must learn from it that they left.
                Ok(peers) if peers.len() == 1 && !lacks_this(peers) => {
                    *left = LeaveStatus::StillVoter;
                    if reports.is_empty() {
                        return;
                    }
                }
                Ok(_) => *left = LeaveStatus::Unknown,
                Err(error) if error.is_refused() => {
                    if is_listed && *left == LeaveStatus::Unknown {
                        *left = LeaveStatus::Interrupted;
                    }
                    return;
                }
                Err(_) => {}
            }
            // A leader that stops too may have made this server its successor. But a leader cannot
            // remove itself, so pass leadership on.
            let _ = transfer(None, &self.local, NextLeader::FirstOrdinal, &Servers::new()).await;
            sleep(POLL_INTERVAL / 2).await;
        }
    }

    async fn request_removal(&self, others: &Servers, id: &str) {
        for peer in others {
            let Err(error) = port::remove_peer(&self.local.agent, *peer, id).await else {
                return;
            };
            info!(%peer, %error, "could not remove this server's Raft peer, although it leaves");
        }
    }

    /// Whether another server's gossip knows that this server has left. `None` if none tells.
    async fn has_left_gossip(&self, others: &Servers) -> Option<bool> {
        let config = &self.context.config;
        let asked = others.iter().map(async |other| {
            let other = SocketAddr::new(other.ip(), config.serf_port);
            let members = gossip::members(self.context, other).await?;
            let mut own = members.iter().filter(|it| it.name == config.node_name);
            Some(!own.any(|member| member.is_alive()))
        });
        join_all(asked).await.into_iter().flatten().max()
    }

    /// Records a leave that is known to be complete. Releases the restart lock if this server does
    /// not return.
    pub(super) async fn record_leave(&self) {
        let returns = !self.cause.is_final();
        if self.left == LeaveStatus::Left
            && let Err(error) = record(self.context, |ledger| ledger.left(returns)).await
        {
            return info!(error = chain(&error), "could not record the leave");
        }
        if let Some(lock) = restart_lock(self.context).filter(|_| !returns)
            && let Err(error) = lock.release().await
        {
            info!(%error, "could not release the restart lock; the next server takes it over");
        }
    }
}
