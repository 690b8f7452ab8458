//! Runs one schedule, mirroring the loop in `src/run.rs` and checking the properties at each
//! step.

use super::effects::Saved;
use super::events::WorldEvent;
use super::properties::Violation;
use super::schedule::{LostServers, Move};
use super::view::{NAMES, ordinal, time};
use super::weakened::RuleSet;
use super::world::{ALL, Harm, Installation, RescueWorld, SERVERS, ServerFault};
use convene_rescue::{
    Action, ActionError, ActionErrorKind, Consent, Loss, RescueDecision, RescueHistory,
    RescueRequest, RescueStep, begin,
};
use raft::RaftCluster;
use std::collections::BTreeSet;

/// A rescue must terminate within this many rounds.
const MAX_ROUNDS: usize = 80;

/// Why a schedule ends early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrialEnd {
    Violation(Violation),
    Limitation(Limitation),
}

/// A known limitation that no rescue rule can prevent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limitation {
    /// Consul lost a write before the rescue changed anything.
    BeforeRescue,
    /// Consul does this on its own, even after a rescue. If an action causes it, that is
    /// [`Violation::Worse`].
    Consul(Harm),
    /// A view includes only the disks of running servers. A rescue can therefore start a server
    /// with another cluster's data, or report success while such data is still on a disk.
    HiddenCluster,
    /// The rescue merely started a server, as Kubernetes or an operator would. Empty servers then
    /// elected it despite its stale data, or bootstrapped a new cluster with it.
    StartedAmongEmptyServers,
    /// See [`Harm::GivenUpServerWon`]. Servers can only be fenced one at a time.
    ReturnedBeforeFence,
    /// The forced leader lacks writes that exist only on PVCs beyond the replica count. They are
    /// not among its voters and are no newer than its own disk, so they look like leftovers from an
    /// earlier cluster.
    UnlistedClaim,
    /// An agent started while its disk was unmounted, and then crashed. The rescue moves the
    /// directory of that start aside, and mistakes it for the data that was declared lost.
    MovedWrongDirectory,
    /// A majority has its data but cannot elect a leader, because one voter missed the newest
    /// server joining. Nothing is lost. The rescue proceeds only if the operator also lists that
    /// voter.
    StaleVoter,
    /// A disk was restored from an older copy. Only properties 5 and 6 hold in that case.
    OlderCopy,
}

#[derive(Default)]
struct RunningRescue {
    request: RescueRequest,
    history: Option<RescueHistory>,
    saved: Saved,
    /// The servers in `--lost` that the rescue has not yet seen empty.
    given_up: Vec<usize>,
    /// The servers that the rescue has seen empty, or whose data it has replaced.
    emptied: BTreeSet<usize>,
    /// The stopped servers whose PVCs the rescue has saved.
    saved_stopped: BTreeSet<usize>,
    is_reverted: bool,
}

/// One run of a schedule: the modeled cluster, and the rescues in progress.
pub struct Trial {
    pub world: RescueWorld,
    rules: RuleSet,
    rescues: [Option<RunningRescue>; 2],
    has_acted: bool,
    /// The name of an action that always fails.
    broken_action: Option<&'static str>,
    /// The names of all actions and rescue outcomes so far, in order.
    pub reached: Vec<String>,
}

fn action_name(action: &Action) -> String {
    let text = format!("{action:?}");
    text.split([' ', '(']).next().unwrap().to_owned()
}

/// Whether an action must wait until even the unreadable disks are saved.
fn replaces_data_or_pods(action: &Action) -> bool {
    matches!(
        action,
        Action::MergeSplit { .. }
            | Action::MoveDataAside(_)
            | Action::ReplaceDisk(_)
            | Action::ForceLeader { .. }
            | Action::RollBack { .. }
            | Action::RemoveMarker
    )
}

impl Trial {
    pub fn new(setup: Installation, rules: RuleSet) -> Self {
        Self {
            world: RescueWorld::new(setup),
            rules,
            rescues: [None, None],
            has_acted: false,
            broken_action: None,
            reached: Vec::new(),
        }
    }

    pub fn play(&mut self, moves: &[Move]) -> Result<(), TrialEnd> {
        for next in moves {
            match next {
                Move::World(event) => self.apply_event(event)?,
                Move::Begin(terminal, lost_servers) => self.begin(*terminal, lost_servers),
                Move::Round(terminal) => _ = self.round(*terminal, true)?,
                Move::Fail(terminal) => _ = self.round(*terminal, false)?,
                Move::Break(action) => self.broken_action = Some(action),
                Move::Finish(terminal) => _ = self.finish(*terminal)?,
            }
        }
        Ok(())
    }

    /// Clears all faults, rescues the cluster if it is still broken, and then restarts all servers.
    pub fn conclude(&mut self) -> Result<(), TrialEnd> {
        (self.rescues, self.broken_action) = ([None, None], None);
        (self.world.setup.acls_deny, self.world.self_heals) = (false, false);
        self.apply_event(&WorldEvent::Heal(ALL.to_vec()))?;
        self.apply_event(&WorldEvent::Settle(2))?;
        if !self.world.is_healthy() && self.world.must_be_rescued() {
            self.rescue_with_all_lost_servers_listed()?;
        }
        self.apply_event(&WorldEvent::Write(ALL.to_vec()))?;
        self.apply_event(&WorldEvent::Restart(ALL.to_vec()))?;
        self.apply_event(&WorldEvent::Settle(1))
    }

    /// Checks property 4.
    fn rescue_with_all_lost_servers_listed(&mut self) -> Result<(), TrialEnd> {
        if self.rescue_without(&[])? {
            return Ok(());
        }
        let stale = self.world.unaware_of_newest();
        if !stale.is_empty() && self.rescue_without(&stale)? {
            return Err(TrialEnd::Limitation(Limitation::StaleVoter));
        }
        Err(TrialEnd::Violation(Violation::NotRescued))
    }

    /// Runs a rescue whose `--lost` lists `servers`, the servers without usable data, and the node
    /// IDs of destroyed disks.
    fn rescue_without(&mut self, servers: &[usize]) -> Result<bool, TrialEnd> {
        let unusable = (0..SERVERS).filter(|at| !self.world.disk(*at).is_usable());
        let named = unusable.chain(servers.iter().copied()).collect();
        self.begin(0, &LostServers::These(named));
        let ids = self.world.destroyed_peers().map(|id| id.to_string());
        self.rescues[0].as_mut().unwrap().request.lost.extend(ids);
        self.finish(0)
    }

    fn apply_event(&mut self, event: &WorldEvent) -> Result<(), TrialEnd> {
        if !self.contradicts_lost(event) {
            self.world.apply(event);
        }
        self.check_harm()
    }

    fn check_harm(&self) -> Result<(), TrialEnd> {
        match self.world.harm {
            None => Ok(()),
            Some(_) if !self.has_acted => Err(TrialEnd::Limitation(Limitation::BeforeRescue)),
            Some(harm @ Harm::LeaderLacksWrite) => Err(TrialEnd::Violation(Violation::Lost(harm))),
            Some(Harm::GivenUpServerWon) => {
                Err(TrialEnd::Limitation(Limitation::ReturnedBeforeFence))
            }
            Some(harm) => Err(TrialEnd::Limitation(Limitation::Consul(harm))),
        }
    }

    /// Whether the event would contradict what the operator declared with `--lost`.
    fn contradicts_lost(&self, event: &WorldEvent) -> bool {
        let (WorldEvent::Unmount(servers) | WorldEvent::Inject(ServerFault::KubeletOff, servers)) =
            event
        else {
            return false;
        };
        (self.rescues.iter().flatten()).any(|it| {
            servers
                .iter()
                .any(|at| it.request.lost.contains(NAMES[*at]))
        })
    }

    fn begin(&mut self, terminal: usize, lost_servers: &LostServers) {
        let given_up = Vec::from_iter((0..SERVERS).filter(|at| {
            let server = &self.world.servers[*at];
            let is_named = match lost_servers {
                LostServers::Nobody => false,
                LostServers::Broken => {
                    !server.disk.is_usable()
                        || matches!(
                            server.fault,
                            Some(ServerFault::NodeOff | ServerFault::Pending)
                        )
                }
                LostServers::These(servers) => servers.contains(at),
                LostServers::Empty => *at < self.world.replicas && server.disk.raft.is_empty(),
            };
            is_named
                && (*at < self.world.replicas || server.pvc_created_at.is_some())
                && (server.unmounted.is_none() || matches!(lost_servers, LostServers::Empty))
                && server.fault != Some(ServerFault::KubeletOff)
        }));
        for at in &given_up {
            let server = &mut self.world.servers[*at];
            let disk = server.unmounted.as_mut().unwrap_or(&mut server.disk);
            disk.is_given_up = true;
        }
        self.rescues[terminal] = Some(RunningRescue {
            request: RescueRequest {
                is_confirmed: true,
                lost: given_up.iter().map(|at| NAMES[*at].to_owned()).collect(),
                allowed: BTreeSet::from([Consent::ResetAcl, Consent::LoseWrites]),
                ..RescueRequest::default()
            },
            given_up,
            ..RunningRescue::default()
        });
    }

    /// Runs a rescue to completion, and returns whether the cluster is healthy.
    fn finish(&mut self, terminal: usize) -> Result<bool, TrialEnd> {
        for round in 0..MAX_ROUNDS {
            if let Some(is_healthy) = self.round(terminal, true)? {
                return Ok(is_healthy);
            }
            self.apply_event(&WorldEvent::Settle(round % SERVERS))?;
        }
        Err(TrialEnd::Violation(Violation::NeverTerminates))
    }

    /// Collects a view and acts on it. Once the rescue has terminated, returns whether the cluster
    /// is healthy.
    fn round(&mut self, terminal: usize, succeeds: bool) -> Result<Option<bool>, TrialEnd> {
        let Some(mut rescue) = self.rescues[terminal].take() else {
            return Ok(Some(false));
        };
        self.world.now += 1;
        // Collecting a view attempts a write, unless ACLs deny it.
        for leader in self.world.leaders() {
            if !self.world.setup.acls_deny {
                self.world.replicate(leader, ALL);
            }
        }
        self.check_harm()?;
        let view = self.rules.view(&self.world);
        rescue.given_up.retain(|at| {
            let is_seen = view
                .server(NAMES[*at])
                .is_some_and(|it| it.agent.get().is_some());
            !(is_seen && self.world.servers[*at].real_disk().raft.is_empty())
        });
        let empty = (0..SERVERS).filter(|at| self.world.raft(*at).is_empty());
        rescue.emptied.extend(empty);
        let mut history = (rescue.history.take()).unwrap_or_else(|| begin(&view, &rescue.request));
        history.observe(&view);
        let next = self.rules.next(&view, &rescue.request, &history);
        match next {
            RescueDecision::Do(step) => {
                let is_broken = self.broken_action == Some(&action_name(&step.action));
                let is_done = succeeds && !is_broken && self.run_step(&step, &mut rescue)?;
                let failed = (!is_done).then(|| ActionError {
                    message: String::new(),
                    kind: ActionErrorKind::Other,
                });
                history.record_attempt(step.action, failed, time(self.world.now));
            }
            RescueDecision::Wait(blocker) => {
                history.record_wait(&blocker, view.now);
                self.world.now += blocker.timeout.as_secs().clamp(30, 90);
            }
            RescueDecision::Healthy if !self.world.is_healthy() => {
                return Err(TrialEnd::Violation(Violation::FalselyHealthy));
            }
            RescueDecision::Healthy if !self.world.leads_with_all_writes() => {
                return Err(
                    if self.world.has_unobserved_cluster()
                        && !self.world.is_majority_unschedulable()
                    {
                        TrialEnd::Limitation(Limitation::HiddenCluster)
                    } else {
                        TrialEnd::Violation(Violation::FalselyHealthy)
                    },
                );
            }
            RescueDecision::Healthy => {
                self.reached.push("Healthy".to_owned());
                return Ok(Some(true));
            }
            RescueDecision::Stop(blocker) => {
                self.reached.push(format!("Stop({:?})", blocker.needs));
                return Ok(Some(false));
            }
        }
        rescue.history = Some(history);
        self.rescues[terminal] = Some(rescue);
        Ok(None)
    }

    /// Executes a step and checks properties 5 and 6. Returns whether its commands succeed.
    fn run_step(
        &mut self,
        step: &RescueStep,
        rescue: &mut RunningRescue,
    ) -> Result<bool, TrialEnd> {
        if rescue.is_reverted {
            return Err(TrialEnd::Violation(Violation::RepeatedRevertedChange));
        }
        let has_unsaved = (0..SERVERS).any(|at| {
            let server = &self.world.servers[at];
            let can_be_read = server.agent.is_some() && !server.is_node_unreachable();
            let may_skip = server.is_disk_hidden() && !replaces_data_or_pods(&step.action);
            can_be_read && !may_skip && rescue.saved[at].is_none() && !rescue.emptied.contains(&at)
        });
        if has_unsaved && !matches!(step.action, Action::Save(_) | Action::NewToken) {
            return Err(TrialEnd::Violation(Violation::Unsaved));
        }
        match &step.action {
            Action::SaveStopped(server) => _ = rescue.saved_stopped.insert(ordinal(server)),
            // Exempt that weakened rule, which is meant to demonstrate a later violation.
            Action::Scale(replicas @ 2..) if self.rules != RuleSet::StartsEveryClaim => {
                let starts_unsaved = (self.world.replicas..*replicas as usize).any(|at| {
                    self.world.disk(at).is_usable()
                        && !rescue.saved_stopped.contains(&at)
                        && !rescue.request.lost.contains(NAMES[at])
                });
                if starts_unsaved {
                    return Err(TrialEnd::Violation(Violation::Unsaved));
                }
            }
            _ => {}
        }
        let before = self.world.clone();
        let is_done = self.execute(step, rescue);
        if self.world.has_older_copy
            && matches!(
                (&step.action, &step.loss),
                (Action::Join { .. }, Loss::Nothing)
            )
            && self.world.is_at_risk()
            && !before.is_at_risk()
        {
            return Err(TrialEnd::Violation(Violation::LosslessJoinLost));
        }
        let replaced = match &step.action {
            Action::MergeSplit { servers, .. } => servers.as_slice(),
            Action::MoveDataAside(server) | Action::ReplaceDisk(server) => {
                std::slice::from_ref(server)
            }
            _ => &[],
        };
        rescue.emptied.extend(replaced.iter().map(|it| ordinal(it)));
        if self.world.self_heals {
            rescue.is_reverted = self.world.revert(&before);
            self.reached
                .extend(rescue.is_reverted.then(|| "Reverted".to_owned()));
        }
        is_done
    }

    /// Downgrades a violation to a limitation if its property cannot hold after a disk was restored
    /// from an older copy.
    pub fn apply_limitations(&self, end: TrialEnd) -> TrialEnd {
        match end {
            TrialEnd::Violation(
                Violation::Unsaved
                | Violation::LosslessJoinLost
                | Violation::RepeatedRevertedChange,
            ) => end,
            _ if self.world.has_older_copy => TrialEnd::Limitation(Limitation::OlderCopy),
            _ => end,
        }
    }

    /// Executes a step and checks properties 1 to 3.
    fn execute(&mut self, step: &RescueStep, rescue: &mut RunningRescue) -> Result<bool, TrialEnd> {
        self.reached.push(action_name(&step.action));
        if step.action.is_read_only() {
            return Ok(self.world.execute(&step.action, &mut rescue.saved));
        }
        self.has_acted = true;
        // A healthy server keeps running even if `--lost` lists it.
        let mut gone = rescue.given_up.clone();
        gone.retain(|at| self.world.leader_of(*at).is_none());
        // The operator has also given up the vote that this server casts with an empty directory.
        if let Action::ReplaceDisk(server) = &step.action {
            gone.push(ordinal(server));
        }
        let before = self.world.forecast(&gone);
        let hides_a_cluster = self.world.has_unobserved_cluster();
        if matches!(step.loss, Loss::Writes(_) | Loss::Cluster(_)) {
            self.world.give_up(&rescue.given_up);
        }
        let is_done = self.world.execute(&step.action, &mut rescue.saved);
        if let Action::MoveDataAside(server) | Action::ReplaceDisk(server) = &step.action {
            rescue.given_up.retain(|at| *at != ordinal(server));
        }
        if let Action::MoveDataAside(server) = &step.action
            && self.world.servers[ordinal(server)].unmounted.is_some()
            && self.world.disk(ordinal(server)).has_pre_rescue_raft_dir
        {
            return Err(TrialEnd::Limitation(Limitation::MovedWrongDirectory));
        }
        if let Action::ForceLeader { server, .. } = &step.action
            && self.world.lacks_only_unknowable_writes(ordinal(server))
        {
            return Err(TrialEnd::Limitation(Limitation::UnlistedClaim));
        }
        self.check(step, &rescue.request)
            .map_err(TrialEnd::Violation)?;
        gone.retain(|at| rescue.given_up.contains(at));
        let after = self.world.forecast(&gone);
        if !after.is_worse_than(before) {
            return Ok(is_done);
        }
        let only_starts = matches!(
            step.action,
            Action::RollBack { .. } | Action::RemoveFile { .. } | Action::Scale(_)
        );
        Err(match after.harm {
            Some(Harm::CrossClusterReplication) if only_starts && hides_a_cluster => {
                TrialEnd::Limitation(Limitation::HiddenCluster)
            }
            Some(Harm::EmptyServerVoted | Harm::NewCluster) if only_starts => {
                TrialEnd::Limitation(Limitation::StartedAmongEmptyServers)
            }
            _ => TrialEnd::Violation(Violation::Worse),
        })
    }

    fn check(&self, step: &RescueStep, request: &RescueRequest) -> Result<(), Violation> {
        let may_lose = match &step.action {
            Action::ForceLeader { .. } | Action::ReplaceDisk(_) | Action::RemoveMarker => true,
            Action::MoveDataAside(server) => request.lost.contains(server),
            _ => false,
        };
        // `--lost` stops applying once its server has restarted without data.
        let must_show = may_lose && !matches!(step.action, Action::MoveDataAside(_));
        let shows_loss = matches!(step.loss, Loss::Writes(_));
        if shows_loss && !may_lose || must_show && !shows_loss {
            return Err(Violation::WrongLoss);
        }
        if let Action::ForceLeader { server, .. } = &step.action {
            if self.world.lacks_write(ordinal(server)) {
                return Err(Violation::ForcedStaleData);
            }
            if self.world.has_rival(ordinal(server)) {
                return Err(Violation::Rival);
            }
        }
        if let (Action::MergeSplit { .. }, Some(harm)) = (&step.action, self.world.harm) {
            return Err(Violation::Lost(harm));
        }
        if !self.world.keeps_all_writes() {
            return Err(Violation::Destroyed);
        }
        Ok(())
    }
}
