//! Leaves the cluster before the server stops.
//!
//! The restart lock lets servers leave one after the other. Without it, a server cannot know
//! whether others leave at the same time. That is safe as long as the leader stays, since only the
//! leader can remove a server. But a leader that leaves gives leadership to any server, also to one
//! that is leaving. So the leader first transfers leadership to a lower number, which a scale-down
//! keeps. If there is none, or if it has no right to do that, it leaves last.

mod removal;

pub(super) use removal::Left;

use super::leaderless::Leaderless;
use super::leadership::Successor;
use super::preconditions::{OtherVoters, other_voters};
use super::steps::Lock;
use super::{LEAVE_RESERVE, POLL_INTERVAL, STOP_RESERVE, Shutdown};
use crate::server::cluster::ready::{has_committed_peers, leads};
use crate::server::cluster::record::record;
use crate::server::cluster::remove::remove_scaled_away;
use crate::server::cluster::restart_lock;
use crate::server::ready::check_name;
use crate::settings::args::Leave;
use convene_consul::{Access, Member};
use convene_kubernetes::pod;
use convene_kubernetes::stateful_set::pod_names;
use convene_report::{Failure, Reason};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use removal::REMOVED_AFTER;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::info;

/// How long kube-proxy may take until no Service sends requests to a Pod that was deleted.
const SERVICE_DELAY: Duration = Duration::from_secs(2);
/// How long a server watches the voters elsewhere before it leaves for them.
const WATCH: Duration = Duration::from_secs(1);
/// How much later than this server another one may begin to stop, if Kubernetes deletes both Pods
/// at once.
const STOP_SKEW: Duration = Duration::from_secs(3);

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
        self.transfer_leadership(Successor::Lower).await;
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
            self.transfer_leadership(Successor::Restarted).await;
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
        let mut others = self.wait_for_quorum(until).await?;
        let has_lock = matches!(lock, Lock::Taken);
        if !has_lock {
            // Leadership may have come to this server since it began to stop.
            self.transfer_leadership(Successor::Lower).await;
        }
        if !has_lock && leads(self.context, &self.agent).await {
            let until = self.last_moment(REMOVED_AFTER + STOP_RESERVE);
            self.let_others_leave(&others, until).await;
            if self.is_last().await {
                return Ok(self.stay_as_last());
            }
            others = self.wait_for_quorum(until).await?;
        }
        self.transfer_leadership(Successor::Lowest).await;
        self.record_leave().await;
        self.leave_now(&others).await
    }

    /// Waits until the other voters keep a quorum after this server has left, and until servers
    /// that have just joined vote too.
    async fn wait_for_quorum(&mut self, until: Instant) -> Result<OtherVoters, Failure> {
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
        Ok(others)
    }

    /// Stays the leader until each server that stops at the same time has been removed.
    async fn let_others_leave(&mut self, others: &OtherVoters, until: Instant) {
        let begun = Instant::now();
        let until = until.min(begun + STOP_SKEW + REMOVED_AFTER);
        while Instant::now() < until && !self.is_alone(others).await {
            if begun.elapsed() >= STOP_SKEW && self.do_all_stay(others).await {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.step("others", "let other servers leave first", begun);
    }

    /// Whether it is known that no other voter has begun to leave. A server first leaves the WAN,
    /// so that shows it 5 s before its removal.
    async fn do_all_stay(&self, others: &OtherVoters) -> bool {
        let members = self.agent.wan_members().await;
        members.is_ok_and(|members| are_alive(&others.know_leader, &members))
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

    /// Gives up the leave, since nobody can remove the last server of a cluster.
    fn stay_as_last(&mut self) -> Reason {
        self.stay("all other servers have left the cluster, so this one keeps its data")
    }

    /// Whether the voters elsewhere go on without this StatefulSet. If all StatefulSets of the
    /// cluster stop at the same time, all servers must keep their votes for their return. So this
    /// server watches the others for a moment. If two StatefulSets watch each other, the server with
    /// the lowest address decides first, and the others stay when they see that it has left.
    async fn do_successors_go_on(&self, until: Instant) -> bool {
        let begun = Instant::now();
        let mut leaderless = Leaderless::start();
        loop {
            let others = other_voters(&self.agent, &self.own).await;
            let is_first = others.voters.first() < self.successors.first();
            let watch = if is_first { WATCH } else { WATCH * 2 };
            let go_on = others.go_on(&self.successors);
            let have_left = !self.successors.is_subset(&others.voters);
            if have_left || Instant::now() >= until || leaderless.is_too_long(go_on) {
                return false;
            }
            if go_on && begun.elapsed() >= watch {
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

/// Whether gossip lists each of these servers as alive.
fn are_alive(servers: &BTreeSet<SocketAddr>, members: &[Member]) -> bool {
    servers.iter().all(|server| {
        members
            .iter()
            .any(|member| member.is_alive() && member.addr.parse() == Ok(server.ip()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_server_stays_only_if_gossip_lists_it_as_alive() {
        const ALIVE: u8 = 1;
        const LEAVING: u8 = 2;
        let servers = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 8300)));
        let member = |(host, status): &(u8, u8)| {
            let member = json!({"Name": "a", "Addr": format!("10.0.0.{host}"), "Status": status});
            serde_json::from_value(member).unwrap()
        };
        for (members, expected) in [
            (&[(1, ALIVE), (2, ALIVE), (3, LEAVING)][..], true),
            (&[(1, ALIVE), (2, LEAVING)], false),
            (&[(1, ALIVE)], false),
            // Without a WAN or a token, the list is empty.
            (&[], false),
        ] {
            let listed: Vec<Member> = members.iter().map(member).collect();
            assert_eq!(are_alive(&servers.into(), &listed), expected, "{members:?}");
        }
    }
}
