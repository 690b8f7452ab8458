//! Leaves the cluster before the server stops: observes the cluster (`observer`), asks the
//! [`rules`] for the next step, and does that step. `removal` has the leave itself.

mod observer;
mod removal;
pub mod rules;

pub(super) use removal::HasLeft;

use super::leadership::NextLeader;
use super::other_voters::OtherVoters;
use super::{LEAVE_RESERVE, POLL_INTERVAL, STOP_RESERVE, Shutdown};
use crate::server::cluster::confirm::has_committed_peers;
use crate::server::cluster::record::record;
use crate::server::cluster::remove::remove_scaled_away;
use crate::server::cluster::restart_lock;
use crate::server::ready::check_name;
use crate::settings::args::Leave;
use convene_consul::AgentClient;
use convene_report::{Failure, Reason};
use observer::Observer;
use rules::{LeaveFacts, LeaveRequest, LeaveStep, WhyRestart, WhyStay, next_step};
use tokio::time::sleep;
use tracing::info;

impl Shutdown<'_> {
    /// Leaves the cluster, unless the rules say that this server keeps its vote. `leave` is the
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
        let peers = self.ask_agent(until, AgentClient::raft_peers).await;
        let peers = peers.map_err(|error| Failure::from_error(Reason::AgentUnavailable, &error))?;
        if peers.len() < 2 {
            let why = "no other server is in the cluster, so there is nothing to leave";
            self.steps.push(why.to_owned());
            return Ok(Reason::Stopping);
        }
        let request = LeaveRequest {
            grace_period: self.grace_period,
            is_in_pod: self.context.config.namespace.is_some(),
            is_expected_back: !self.cause.is_final() && leave == Leave::Auto,
            external_voters: self.external_voters.clone(),
        };
        let observer = Observer::new(self, &request, &peers).await;
        let mut facts = LeaveFacts::new(request, self.begun.elapsed());
        loop {
            facts.note(observer.observe(self).await, self.begun.elapsed());
            match next_step(&facts) {
                LeaveStep::Wait => sleep(POLL_INTERVAL).await,
                LeaveStep::OfferLeadership(choice) => {
                    facts.note_offer(self.transfer_leadership(choice).await);
                }
                LeaveStep::TakeLock => {
                    // Servers that were scaled down and do not run would count for the quorum.
                    if self.cause.is_final() {
                        remove_scaled_away(self.context, &self.agent).await;
                    }
                    facts.note_lock(self.take_lock(until).await, self.begun.elapsed());
                }
                LeaveStep::LetOthersLeave => {
                    facts.note_others_first();
                    sleep(POLL_INTERVAL).await;
                }
                LeaveStep::Leave => return self.record_and_leave(&facts).await,
                LeaveStep::Restart(why) => return self.restart_instead(why).await,
                LeaveStep::Stay(why) => return Ok(self.stay(why).await),
                LeaveStep::GiveUp => return Err(no_quorum(&facts.observed.others)),
            }
        }
    }

    /// Gives up leadership, records the leave, and leaves.
    async fn record_and_leave(&mut self, facts: &LeaveFacts) -> Result<Reason, Failure> {
        if let Some(since) = facts.others_first() {
            let text = "let other servers leave first";
            self.step("others", text, self.begun + since);
        }
        self.transfer_leadership(NextLeader::FirstOrdinal).await;
        self.record_leave().await;
        self.leave_and_wait(&facts.observed.others).await
    }

    /// Keeps this server's vote, and stops as in a restart.
    async fn restart_instead(&mut self, why: WhyRestart) -> Result<Reason, Failure> {
        let until = self.last_moment(STOP_RESERVE);
        self.wait_for_others(until, OtherVoters::allow_restart)
            .await;
        self.transfer_leadership(NextLeader::RestartsLast).await;
        if why == WhyRestart::LockHeld {
            return Err(Failure::new(
                Reason::NotLeft,
                "this server did not leave the cluster, since another one is still restarting",
            ));
        }
        let why = "this server has the first ordinal, which no scale-down removes, so it keeps \
                   its vote";
        self.steps.push(why.to_owned());
        Ok(Reason::Restarting)
    }

    /// Gives up the leave, and remembers why for the last Event.
    async fn stay(&mut self, why: WhyStay) -> Reason {
        let text = match why {
            WhyStay::Last => "all other servers have left the cluster, so this one keeps its data",
            WhyStay::AllStop => "all other servers stop too, so this one keeps its vote",
            WhyStay::ExternalVotersStop => {
                "the other servers of the cluster stop too, so this one keeps its vote"
            }
            WhyStay::LeaderStops => {
                "the last leader stops too, so all servers may be stopping, and this one keeps \
                 its vote"
            }
            WhyStay::FirstStops => {
                // Of five servers, three may go on.
                self.transfer_leadership_quickly().await;
                "the server with the first ordinal does not run, so all servers may be stopping, \
                 and this one keeps its vote"
            }
        };
        self.steps.push(text.to_owned());
        Reason::Stopping
    }

    /// Records that this server is about to leave, so that its data counts as possibly old. Ignores
    /// a failure, since the result of the leave is recorded too.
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
        match self.ask_agent(until, AgentClient::describe).await {
            Ok(described) => check_name(&described, Some(&self.state)),
            Err(error) if error.is_denied() => Ok(()),
            Err(error) => Err(Failure::from_error(Reason::AgentUnavailable, &error)),
        }
    }

    /// Records a leave that is known to be complete. Releases the restart lock if this server does
    /// not return.
    async fn record_stop(&self) -> Result<(), Failure> {
        let returns = !self.cause.is_final();
        if self.left == HasLeft::Yes {
            record(self.context, |ledger| ledger.left(returns)).await?;
        }
        if !returns && let Some(lock) = restart_lock(self.context) {
            lock.release().await?;
        }
        Ok(())
    }
}

fn no_quorum(others: &OtherVoters) -> Failure {
    let message = format!(
        "this server did not leave the cluster, since the other servers would have no quorum: \
         {others}"
    );
    Failure::new(Reason::NotLeft, message)
}
