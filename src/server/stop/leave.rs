//! Leaves the cluster before the server stops.

use super::preconditions::{OtherVoters, other_voters};
use super::steps::Lock;
use super::{LEAVE_RESERVE, NO_LEADER_TIMEOUT, POLL_INTERVAL, STOP_RESERVE, Shutdown};
use crate::consul::rpc::Connection;
use crate::consul::{Access, Error};
use crate::kube::pod;
use crate::report::failure::Failure;
use crate::report::reason::Reason;
use crate::server::cluster::ready::has_committed_peers;
use crate::server::cluster::record::record;
use crate::server::cluster::remove::remove_scaled_away;
use crate::server::cluster::restart_lock;
use crate::server::peers::pod_names;
use crate::server::ready::check_name;
use crate::settings::args::Leave;
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::info;

/// How long kube-proxy may take until no Service sends requests to a Pod that was deleted.
const SERVICE_DELAY: Duration = Duration::from_secs(2);
/// How long a server watches the voters elsewhere before it leaves for them.
const WATCH: Duration = Duration::from_secs(1);
/// How long the others may take to remove a server that leaves. They do so as soon as gossip tells
/// them, which takes half a second, or 5.4 s if the agent also leaves the WAN.
const REMOVED_AFTER: Duration = Duration::from_secs(6);

/// Whether a server has left the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Left {
    /// It has left, and its own log says so.
    Yes,
    /// It still votes, and may have the latest data.
    No,
    /// It has asked to leave, and nobody knows whether the others have removed it.
    Unknown,
}

/// What the Raft configurations say about a server that has asked to leave.
enum Membership {
    /// Its own agent or the other servers still list it.
    Listed,
    /// Its own agent lists no other server. Nobody can remove the last server of a cluster. But
    /// others still run, and must learn from this one that they have left.
    Last,
    /// It is the last server, and the others have stopped.
    Alone,
    /// Neither its own agent nor another server lists it.
    Removed,
    /// Its agent has exited, perhaps before its own log said that it has left.
    AgentExited,
    /// Its agent has not answered this time.
    Unknown,
}

impl Shutdown<'_> {
    /// Leaves the cluster as soon as the other servers have a leader and a majority. `leave` is the
    /// user's setting.
    pub(super) async fn leave(&mut self, leave: Leave) -> Result<Reason, Failure> {
        let result = self.try_leave(leave).await;
        if let Err(failure) = self.record_stop().await {
            info!(
                %failure,
                "could not update the cluster marker or release the restart lock. The next server \
                 that restarts takes over the lock after a while"
            );
        }
        result
    }

    async fn try_leave(&mut self, leave: Leave) -> Result<Reason, Failure> {
        self.check_agent().await?;
        let until = self.last_moment(LEAVE_RESERVE + STOP_RESERVE);
        let peers = self.ask_agent(until, Access::raft_peers).await;
        let peers = peers.map_err(|error| Failure::from_error(Reason::AgentUnavailable, &error))?;
        if peers.len() < 2 {
            return Ok(self.stay("no other server is in the cluster, so there is nothing to leave"));
        }
        let returns = !self.cause.is_final();
        if !returns {
            remove_scaled_away(self.context, &self.agent).await;
        }
        // Applications use a Service, which still sends them to this Pod for a moment.
        if self.context.config.namespace.is_some() {
            sleep_until(until.min(self.begun + SERVICE_DELAY)).await;
        }
        let may_stay = returns && leave == Leave::Auto;
        if may_stay && self.all_others_stop().await {
            return Ok(self.stay("all other servers stop too, so this one keeps its vote"));
        }
        let lock = self.take_lock(until).await;
        // Another server is still restarting. So keep this server's vote, and stop as in a restart.
        if may_stay && matches!(lock, Lock::HeldByAnother) {
            let until = self.last_moment(STOP_RESERVE);
            self.wait_for_others(until, OtherVoters::allow_restart)
                .await;
            self.transfer_leadership().await;
            return Err(Failure::new(
                Reason::NotLeft,
                "this server did not leave the cluster, since another one is still restarting",
            ));
        }
        if !self.successors.is_empty() && !self.do_successors_go_on(until).await {
            return Ok(
                self.stay("the other servers of the cluster stop too, so this one keeps its vote")
            );
        }
        let others = self
            .wait_for_others(until, |others| {
                others.keep_quorum_after_leave() && !others.joining
            })
            .await;
        if !others.keep_quorum_after_leave() {
            return Err(Failure::new(
                Reason::NotLeft,
                "this server did not leave the cluster, since the other servers would have no \
                 quorum",
            ));
        }
        self.record_leave().await;
        self.leave_now(&others).await
    }

    /// Whether the Pods of all other servers of this StatefulSet are being deleted too. If all
    /// servers left, the last voters could not be removed, and each of these would have to return.
    async fn all_others_stop(&self) -> bool {
        let Some((kube, stateful_set)) = self.context.stateful_set_api() else {
            return false;
        };
        let Ok(Some(found)) = kube.get::<StatefulSet>(stateful_set).await else {
            return false;
        };
        let names = pod_names(stateful_set, &found);
        let own_name = &self.context.config.pod_name;
        for name in names.iter().filter(|name| *name != own_name) {
            let Ok(found) = kube.get::<Pod>(name).await else {
                return false;
            };
            if found.is_some_and(|pod| !pod::is_terminating(&pod)) {
                return false;
            }
        }
        names.len() > 1
    }

    /// Gives up the leave, and remembers why for the last Event.
    fn stay(&mut self, why: &str) -> Reason {
        self.steps.push(why.to_owned());
        Reason::Stopping
    }

    /// Whether the voters elsewhere go on without this StatefulSet. If all StatefulSets of the
    /// cluster stop at the same time, all servers must keep their votes for their return. So this
    /// server watches the others for a moment. If two StatefulSets watch each other, the server with
    /// the lowest address decides first, and the others stay when they see that it has left.
    async fn do_successors_go_on(&self, until: Instant) -> bool {
        let begun = Instant::now();
        let mut led = begun;
        loop {
            let others = other_voters(&self.agent, &self.own).await;
            let is_first = others.voters.first() < self.successors.first();
            let watch = if is_first { WATCH } else { WATCH * 2 };
            if others.go_on(&self.successors) {
                led = Instant::now();
            }
            let have_left = !self.successors.is_subset(&others.voters);
            let is_over = Instant::now() >= until || led.elapsed() >= NO_LEADER_TIMEOUT;
            if have_left || is_over {
                return false;
            }
            if led.elapsed() < POLL_INTERVAL && begun.elapsed() >= watch {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records that this server may have left from now on. Ignores a failure, which matters only if
    /// nobody learns whether the server has left.
    async fn record_leave(&self) {
        let raft_peers = self
            .agent
            .describe()
            .await
            .ok()
            .filter(has_committed_peers)
            .map(|described| described.raft_peers())
            .unwrap_or_default();
        let _ = record(self.context, |ledger| ledger.leave(&raft_peers)).await;
    }

    /// Fails if the agent that answers belongs to another server, since that server must not leave
    /// the cluster.
    async fn check_agent(&self) -> Result<(), Failure> {
        let until = self.last_moment(LEAVE_RESERVE + STOP_RESERVE);
        match self.ask_agent(until, Access::describe).await {
            Ok(described) => check_name(&described, Some(&self.state)),
            Err(error) if error.is_denied() => Ok(()),
            Err(error) => Err(Failure::from_error(Reason::AgentUnavailable, &error)),
        }
    }

    /// Returns as soon as another server no longer lists this server, and this server's own log
    /// says so too: then its data stays usable. The agent's own answer would take several seconds
    /// longer.
    async fn leave_now(&mut self, others: &OtherVoters) -> Result<Reason, Failure> {
        let begun = Instant::now();
        let until = self.last_moment(STOP_RESERVE).max(begun);
        self.left = tokio::select! {
            denied = self.ask_to_leave(until - begun) => return self.leave_by_signal(&denied),
            left = self.wait_until_removed(others, begun, until) => left,
        };
        match self.left {
            Left::Yes => {
                self.step("leave", "left the cluster", begun);
                Ok(Reason::Left)
            }
            Left::No => Ok(
                self.stay("all other servers have left the cluster, so this one keeps its data")
            ),
            Left::Unknown => Err(Failure::new(
                Reason::NotLeft,
                "this server did not leave the cluster in time: the other servers still list it",
            )),
        }
    }

    /// Asks the agent to leave. Returns only if the agent denies that. Other errors say nothing: an
    /// agent that has left the cluster may exit before it answers.
    async fn ask_to_leave(&self, limit: Duration) -> Error {
        match self.agent.leave(limit).await {
            Err(error) if error.is_denied() => error,
            _ => std::future::pending().await,
        }
    }

    /// Waits until this server is removed or alone, its agent has exited, or the time is up.
    async fn wait_until_removed(
        &self,
        others: &OtherVoters,
        begun: Instant,
        until: Instant,
    ) -> Left {
        let Ok(described) = timeout_at(until, self.agent.describe()).await else {
            return Left::Unknown;
        };
        let mut id = described.ok().map(|described| described.config.node_id);
        let mut left = Left::Unknown;
        while Instant::now() < until {
            match timeout_at(until, self.check_removal(others, begun, &mut id)).await {
                Ok(Membership::Removed) => return Left::Yes,
                Ok(Membership::Alone) => return Left::No,
                Ok(Membership::Listed) => left = Left::Unknown,
                Ok(Membership::Last) => left = Left::No,
                Ok(Membership::Unknown) => {}
                Ok(Membership::AgentExited) | Err(_) => break,
            }
            sleep_until(until.min(Instant::now() + POLL_INTERVAL / 2)).await;
        }
        left
    }

    /// Asks the other servers and then this server's agent whether they list this server. If the
    /// others take too long, makes the leader remove the Raft peer `id`, and takes `id` so that
    /// this happens once.
    async fn check_removal(
        &self,
        others: &OtherVoters,
        begun: Instant,
        id: &mut Option<String>,
    ) -> Membership {
        let answers = raft_peers_of(&self.agent, &others.know_leader).await;
        let is_removed = answers.iter().any(|peers| self.is_missing_in(peers));
        // Gossip can lose the message that this server leaves. If it was one of two voters, the
        // other one would have no quorum as soon as the agent ends.
        if !is_removed
            && !answers.is_empty()
            && begun.elapsed() >= REMOVED_AFTER
            && let Some(id) = id.take()
        {
            remove_from(&self.agent, &others.know_leader, &id).await;
        }
        match self.agent.raft_peers().await {
            Ok(peers) if is_removed && self.is_missing_in(&peers) => Membership::Removed,
            Ok(peers) if matches!(peers[..], [peer] if self.own.contains(&peer)) => {
                if answers.is_empty() {
                    Membership::Alone
                } else {
                    Membership::Last
                }
            }
            Ok(_) => Membership::Listed,
            Err(error) if error.is_refused() => Membership::AgentExited,
            Err(_) => Membership::Unknown,
        }
    }

    /// Whether these are the Raft peers of a cluster without this server.
    fn is_missing_in(&self, peers: &[SocketAddr]) -> bool {
        !peers.is_empty() && !peers.iter().any(|peer| self.own.contains(peer))
    }

    /// Chooses SIGINT as the signal that stops the agent after these steps. The agent then leaves,
    /// which needs no token. This works only for a server without its own Service: for other
    /// servers, convene sets `skip_leave_on_interrupt`.
    fn leave_by_signal(&mut self, denied: &Error) -> Result<Reason, Failure> {
        match &mut self.signal {
            Some(signal) if !self.state.outlives_pod => {
                *signal = Signal::SIGINT;
                self.left = Left::Unknown;
                self.steps.push(
                    "leaving by SIGINT instead of Consul's API, since convene has no token with \
                     agent:write"
                        .to_owned(),
                );
                Ok(Reason::Left)
            }
            _ => Err(Failure::from_error(Reason::NotLeft, denied)),
        }
    }

    /// Records that this server has left, if it knows that, and releases the restart lock if it
    /// does not return.
    async fn record_stop(&self) -> Result<(), Failure> {
        let returns = !self.cause.is_final();
        if self.left == Left::Yes {
            record(self.context, |ledger| ledger.left(returns)).await?;
        }
        if !returns && let Some(lock) = restart_lock(self.context) {
            lock.release().await?;
        }
        Ok(())
    }
}

/// Returns the Raft peers of each of these servers that answers.
async fn raft_peers_of(agent: &Access, servers: &BTreeSet<SocketAddr>) -> Vec<Vec<SocketAddr>> {
    let answers = servers.iter().map(async |address| {
        let mut server = Connection::connect(agent, *address).await?;
        server.raft_peers().await
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Makes the leader remove a server's Raft peer. Every server passes this on to the leader.
async fn remove_from(agent: &Access, others: &BTreeSet<SocketAddr>, id: &str) {
    for other in others {
        let removed = async {
            let mut server = Connection::connect(agent, *other).await?;
            server.remove_raft_peer(id).await
        };
        match removed.await {
            Ok(()) => return,
            Err(error) => {
                info!(%error, "could not remove this server's Raft peer, although it leaves");
            }
        }
    }
}
