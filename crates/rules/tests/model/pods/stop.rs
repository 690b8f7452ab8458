//! Stops servers by calling convene's production code. The model only supplies the observations and
//! executes the resulting steps.

use super::world::{PodRules, PodShutdown, PodWorld, ShutdownStage};
use crate::facts::{STATEFUL_SET, cluster_view, name};
use convene_consul::known_position;
use convene_consul::quorum::is_majority;
use convene_kubernetes::restart_lock::may_take;
use convene_kubernetes::stateful_set::Ordinal;
use convene_pod::Leave;
use convene_rules::cluster::peers::{PartitionedPeers, Sibling};
use convene_rules::stop::cause::{Cause, ShutdownMode};
use convene_rules::stop::observation::{LockResult, Observation, PendingLeave, Siblings};
use convene_rules::stop::plan::{ShutdownFacts, plan};
use convene_rules::stop::progress::ShutdownProgress;
use convene_rules::stop::siblings::awaited_leaves;
use convene_rules::stop::stall::StallDetector;
use convene_rules::stop::{KeepVoteReason, NextLeader, ShutdownStep, Verdict};
use convene_rules::view::{ServerAddrs, ServerStatus};
use raft::{ConfigChange, RaftCluster, socket};
use std::time::Duration;

/// Seconds that an agent spends leaving the WAN pool before it leaves the LAN pool.
const WAN_LEAVE: u64 = 5;

impl PodWorld {
    pub fn begin_stop(&mut self, server: usize) {
        let pod = &self.pods[server];
        if pod.stop.is_some() {
            return;
        }
        let cause = match self.replicas {
            _ if !self.has_role => Cause::NoAccess,
            0 => Cause::TornDown,
            replicas if server >= replicas => Cause::ScaledDown,
            _ => Cause::PodDeleted,
        };
        let (_, mut request) = plan(ShutdownFacts {
            cause,
            leave: Leave::Auto,
            grace_period: Duration::from_secs(self.grace_period),
            is_in_pod: true,
            has_stable_address: self.rules.is_chart(),
            external_voters: ServerAddrs::new(),
        });
        request.is_scaled_down &= self.rules != PodRules::IgnoresScaleDown;
        if self.rules == PodRules::Plain
            || !pod.is_responsive()
            || request.mode == ShutdownMode::Stop
        {
            return self.kill(server);
        }
        let progress = ShutdownProgress::new(request, StallDetector::default(), Duration::ZERO);
        self.pods[server].stop = Some(PodShutdown {
            begun: self.now,
            stage: ShutdownStage::Deciding(progress.into()),
        });
        self.continue_stop(server);
    }

    /// Advances a server's shutdown by one second.
    pub fn continue_stop(&mut self, server: usize) {
        let Some(PodShutdown { begun, stage }) = self.pods[server].stop.clone() else {
            return;
        };
        let waited = self.now - begun;
        let next = match stage {
            _ if waited >= self.grace_period => None,
            _ if self.pods[server].is_paused => Some(stage),
            ShutdownStage::Deciding(facts) => self.run_rules(server, facts, waited),
            ShutdownStage::Exiting => None,
            ShutdownStage::Leaving(since) => self.leave(server, since),
        };
        match next {
            Some(stage) => self.pods[server].stop = Some(PodShutdown { begun, stage }),
            None => self.kill(server),
        }
    }

    /// Returns `None` if the agent stops.
    fn run_rules(
        &mut self,
        server: usize,
        mut facts: Box<ShutdownProgress>,
        waited: u64,
    ) -> Option<ShutdownStage> {
        let now = Duration::from_secs(waited);
        loop {
            let observed = self.observe(server, &facts);
            let step = facts.advance(observed, now);
            if facts.cleanup_deadline(step).is_some() {
                self.remove_scaled_down_peers();
            }
            match step {
                ShutdownStep::Wait(_) | ShutdownStep::WaitForOthersToLeave => {
                    return Some(ShutdownStage::Deciding(facts));
                }
                ShutdownStep::CancelLeave(_) => {}
                ShutdownStep::TransferLeadership(choice) => {
                    match choice {
                        NextLeader::LowerOrdinal => self.transfer_with_token(server, 0..server),
                        _ => self.transfer_with_token(server, (0..self.pods.len()).rev()),
                    }
                    facts.record_transfer(!self.leads(server), now);
                }
                ShutdownStep::TakeLock => {
                    let lock = self.take_lock(server, facts.overdue_holder());
                    facts.record_lock(lock, now);
                    if facts.lock().finished_at().is_none() {
                        return Some(ShutdownStage::Deciding(facts));
                    }
                }
                ShutdownStep::Finish(Verdict::Leave) => {
                    self.pods[server].is_lost = true;
                    return self.leave(server, self.now);
                }
                ShutdownStep::Finish(Verdict::KeepVote(
                    why @ (KeepVoteReason::RestartIsSafe
                    | KeepVoteReason::AddressesChanged
                    | KeepVoteReason::QuorumUnconfirmed),
                )) => {
                    let has_turn =
                        facts.lock().is_taken() && facts.observed().cluster.allows_restart();
                    // A server that is out of time stops anyway, and warns about the quorum.
                    let is_allowed = has_turn && why != KeepVoteReason::QuorumUnconfirmed;
                    self.has_restart_broken_quorum |=
                        is_allowed && !self.has_quorum_without(server);
                    self.transfer_with_token(server, (0..self.pods.len()).rev());
                    return has_turn.then_some(ShutdownStage::Exiting);
                }
                ShutdownStep::Finish(Verdict::KeepVote(KeepVoteReason::FirstOrdinalDown)) => {
                    self.transfer_with_token(server, 0..self.pods.len());
                    return None;
                }
                ShutdownStep::Finish(Verdict::KeepVote(_)) => return None,
            }
        }
    }

    fn take_lock(&mut self, server: usize, overdue: Option<&str>) -> LockResult {
        if !self.has_role {
            return LockResult::Skipped;
        }
        // A server releases the lock once it is ready again, or has left for good.
        let is_away =
            |at: usize| at < self.replicas && (!self.is_caught_up(at) || self.pods[at].is_lost);
        let holder = (self.lock).filter(|at| self.pods[*at].stop.is_some() || is_away(*at));
        if self.rules != PodRules::ChartWithoutLock
            && let Some(holder) = holder
            && (self.is_exiting(holder) || !may_take(Some(&name(holder)), &name(server), overdue))
        {
            return LockResult::HeldBy(name(holder));
        }
        self.lock = Some(server);
        LockResult::Taken
    }

    /// Returns the Raft peers that are scaled down. `None` without a leader to list them.
    fn scaled_down_peers(&self) -> Option<Vec<Sibling>> {
        let peers = PartitionedPeers::new(STATEFUL_SET, None, self.listed_servers(self.leader()?));
        Some(peers.scaled_down(0..self.replicas.try_into().unwrap()))
    }

    fn remove_scaled_down_peers(&mut self) {
        for Sibling { pod, peer } in self.scaled_down_peers().unwrap_or_default() {
            if let (Some(leader), false) = (self.leader(), self.pods[pod.number as usize].exists())
            {
                self.change_peers(
                    leader,
                    ConfigChange::Remove(peer.id.parse().unwrap()),
                    &self.all(),
                );
            }
        }
    }

    fn is_exiting(&self, server: usize) -> bool {
        matches!(
            self.pods[server].stop,
            Some(PodShutdown {
                stage: ShutdownStage::Exiting,
                ..
            })
        )
    }

    /// Whether a server is responsive and has every acknowledged write.
    fn is_caught_up(&self, server: usize) -> bool {
        let pod = &self.pods[server];
        pod.is_responsive() && self.acknowledged.iter().all(|write| pod.raft.has(*write))
    }

    fn has_quorum_without(&self, server: usize) -> bool {
        let rest = (0..self.size())
            .filter(|at| *at != server && self.is_caught_up(*at) && !self.is_exiting(*at));
        is_majority(rest.count(), self.size())
    }

    fn leave(&mut self, server: usize, since: u64) -> Option<ShutdownStage> {
        // On a leave, Consul transfers leadership itself, which needs no token. It may pick a
        // server that is also leaving.
        self.transfer_leadership(server, (0..self.pods.len()).rev());
        let pod = &mut self.pods[server];
        pod.has_left = self.now >= since + WAN_LEAVE;
        pod.raft
            .peer(pod.id?)
            .map(|_| ShutdownStage::Leaving(since))
    }

    /// A leadership transfer by convene. It fails with ACLs, because convene has no token.
    fn transfer_with_token(&mut self, server: usize, candidates: impl Iterator<Item = usize>) {
        if !self.has_acls {
            self.transfer_leadership(server, candidates);
        }
    }

    fn transfer_leadership(&mut self, server: usize, candidates: impl Iterator<Item = usize>) {
        for candidate in candidates {
            if self.leads(server) {
                self.hold_election(candidate, &self.all());
            }
        }
    }

    fn report(&self, address: usize) -> Option<ServerStatus> {
        let at = self
            .pods
            .iter()
            .position(|pod| pod.address == address && pod.is_responsive())?;
        Some(ServerStatus {
            leader: self
                .leader_of(at)
                .map(|leader| socket(self.pods[leader].address)),
            last_log: match self.rules {
                PodRules::ChartWithoutLogs => None,
                _ => known_position(self.raft(at).last_log_position()),
            },
            ..ServerStatus::default()
        })
    }

    fn observe(&self, server: usize, progress: &ShutdownProgress) -> Observation {
        let params = progress.params();
        let looks_for_scale_down = self.has_role
            && params.is_expected_back
            && !progress.lock().is_requested()
            && self.rules != PodRules::IgnoresScaleDown;
        let pod = &self.pods[server];
        let others = || {
            let others = self.all().into_iter().filter(move |other| *other != server);
            others.map(|other| &self.pods[other])
        };
        let mut stops = others().filter_map(|other| other.stop.as_ref());
        let mut cluster = cluster_view(&pod.raft, pod.address, self.has_acls, |at| self.report(at));
        // Servers that have left still respond.
        cluster
            .others
            .extend(others().filter_map(|it| Some((socket(it.address), self.report(it.address)?))));
        Observation {
            cluster,
            siblings: self.siblings(server),
            scaled_down: if looks_for_scale_down {
                let own_pod = Ordinal::of_pod(&name(server));
                (self.scaled_down_peers())
                    .map(|it| awaited_leaves(&it, own_pod.as_ref(), params.mode))
            } else {
                Some(ServerAddrs::new())
            },
            pending_leave: if stops.any(|stop| matches!(stop.stage, ShutdownStage::Leaving(_))) {
                PendingLeave::InProgress
            } else if self.has_acls {
                PendingLeave::Unknown
            } else {
                PendingLeave::Absent
            },
            ..Observation::default()
        }
    }

    fn siblings(&self, server: usize) -> Siblings {
        let is_terminating = |at: usize| !self.pods[at].exists() || self.pods[at].stop.is_some();
        if self.has_role {
            let remains = server < self.replicas && self.replicas != 1;
            return if self.replicas == 0 || remains && (0..self.replicas).all(is_terminating) {
                Siblings::AllTerminating
            } else {
                Siblings::MayKeepRunning
            };
        }
        let peers = self.pods[server].raft.peers().iter();
        let Some(first) = peers.min_by_key(|peer| self.owners[peer.id]) else {
            return Siblings::MayKeepRunning;
        };
        let mut pods = self.pods.iter();
        match pods.position(|pod| pod.address == first.address && pod.agent().is_some()) {
            _ if self.rules == PodRules::AlwaysLeaves => Siblings::MayKeepRunning,
            Some(at) if at == server => Siblings::ThisIsFirst,
            Some(_) => Siblings::FirstRunning,
            None => Siblings::FirstDown,
        }
    }
}
