//! Runs one schedule, mirroring the loop in `rescue/run.rs` and checking the properties at each
//! step.

use super::consul::{ALL, Harm};
use super::effects::Saved;
use super::events::Event;
use super::properties::Broken;
use super::view::{NAMES, ordinal, time};
use super::weaker::Rules;
use super::world::{Fault, SERVERS, Setup, World};
use crate::raft::Cluster;
use convene_tools::rescue::{
    Action, Consent, Failed, FailureKind, History, Loss, Next, Request, Step, begin,
};
use std::collections::BTreeSet;

/// A rescue must terminate within this many rounds.
const MAX_ROUNDS: usize = 80;

/// One item of a schedule. The number selects one of two terminals, so that two rescues can run
/// concurrently.
#[derive(Debug, Clone)]
pub enum Move {
    World(Event),
    /// Starts a rescue in this terminal, interrupting any that is running there.
    Begin(usize, Names),
    /// One round of the rescue: it collects a view and acts on it.
    Round(usize),
    /// Like [`Self::Round`], but the action fails.
    Fail(usize),
    /// The rescue runs to completion.
    Finish(usize),
}

/// The servers that the operator passes to `--lost`. A server on a node that is still running is
/// never included.
#[derive(Debug, Clone)]
pub enum Names {
    Nobody,
    /// The servers whose disks are empty or corrupt, or whose node is gone.
    Broken,
    These(Vec<usize>),
    /// The servers that look empty. This is the only variant that includes merely unmounted disks.
    Empty,
}

/// Why a schedule ends early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Broken(Broken),
    Limit(Limit),
}

/// A known limitation that no rescue rule can prevent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// Consul lost a write before the rescue changed anything.
    BeforeRescue,
    /// Consul does this on its own, even after a rescue. If an action causes it, that is
    /// [`Broken::Worse`].
    Consul(Harm),
    /// A view includes only the disks of running servers. A rescue can therefore start a server
    /// with another cluster's data, or report success while such data is still on a disk.
    HiddenCluster,
    /// The rescue merely started a server, as Kubernetes or an operator would. Empty servers then
    /// elected it despite its stale data, or bootstrapped a new cluster with it.
    StartedBesideEmpty,
    /// See [`Harm::GivenUpServerWon`]. Servers can only be fenced one at a time.
    ReturnedBeforeFence,
    /// The forced leader lacks writes that exist only on PVCs beyond the replica count. They are
    /// not among its voters and are no newer than its own disk, so they look like leftovers from an
    /// earlier cluster.
    UnlistedClaim,
    /// A majority has its data but cannot elect a leader, because one voter missed the newest
    /// server joining. Nothing is lost. The rescue proceeds only if the operator also lists that
    /// voter.
    StaleVoter,
    /// A disk was restored from an older copy. Only properties 5 and 6 hold in that case.
    OlderCopy,
}

#[derive(Default)]
struct Rescue {
    request: Request,
    history: Option<History>,
    saved: Saved,
    /// The servers in `--lost` that the rescue has not yet seen empty.
    given_up: Vec<usize>,
    /// The servers that the rescue has seen empty, or whose data it has replaced.
    begun_again: BTreeSet<usize>,
    /// The stopped servers whose PVCs the rescue has saved.
    saved_stopped: BTreeSet<usize>,
    is_reverted: bool,
}

pub struct Trial {
    pub world: World,
    rules: Rules,
    rescues: [Option<Rescue>; 2],
    has_acted: bool,
    /// The names of all actions and rescue outcomes so far, in order.
    pub reached: Vec<String>,
}

impl Trial {
    pub fn new(setup: Setup, rules: Rules) -> Self {
        Self {
            world: World::new(setup),
            rules,
            rescues: [None, None],
            has_acted: false,
            reached: Vec::new(),
        }
    }

    pub fn play(&mut self, moves: &[Move]) -> Result<(), End> {
        for next in moves {
            match next {
                Move::World(event) => self.happen(event)?,
                Move::Begin(terminal, names) => self.begin(*terminal, names),
                Move::Round(terminal) => _ = self.round(*terminal, true)?,
                Move::Fail(terminal) => _ = self.round(*terminal, false)?,
                Move::Finish(terminal) => _ = self.finish(*terminal)?,
            }
        }
        Ok(())
    }

    /// Clears all faults, rescues the cluster if it is still broken, and then restarts all servers.
    pub fn conclude(&mut self) -> Result<(), End> {
        self.rescues = [None, None];
        (self.world.setup.hides_facts, self.world.self_heals) = (false, false);
        self.happen(&Event::Heal(ALL.to_vec()))?;
        self.happen(&Event::Settle(2))?;
        if !self.world.is_whole() && self.world.must_be_rescued() {
            self.rescue_with_all_names()?;
        }
        self.happen(&Event::Write(ALL.to_vec()))?;
        self.happen(&Event::Restart(ALL.to_vec()))?;
        self.happen(&Event::Settle(1))
    }

    /// Checks property 4.
    fn rescue_with_all_names(&mut self) -> Result<(), End> {
        if self.rescue_without(&[])? {
            return Ok(());
        }
        let stale = self.world.unaware_of_newest();
        if !stale.is_empty() && self.rescue_without(&stale)? {
            return Err(End::Limit(Limit::StaleVoter));
        }
        Err(End::Broken(Broken::NotRescued))
    }

    /// Runs a rescue whose `--lost` lists `servers`, the servers without usable data, and the node
    /// IDs of destroyed disks.
    fn rescue_without(&mut self, servers: &[usize]) -> Result<bool, End> {
        let unusable = (0..SERVERS).filter(|at| !self.world.disk(*at).is_usable());
        let named = unusable.chain(servers.iter().copied()).collect();
        self.begin(0, &Names::These(named));
        let ids = self.world.destroyed_peers().map(|id| id.to_string());
        self.rescues[0].as_mut().unwrap().request.lost.extend(ids);
        self.finish(0)
    }

    fn happen(&mut self, event: &Event) -> Result<(), End> {
        if !self.makes_a_lie(event) {
            self.world.apply(event);
        }
        self.check_harm()
    }

    fn check_harm(&self) -> Result<(), End> {
        match self.world.harm {
            None => Ok(()),
            Some(_) if !self.has_acted => Err(End::Limit(Limit::BeforeRescue)),
            Some(harm @ Harm::LeaderLacksWrite) => Err(End::Broken(Broken::Lost(harm))),
            Some(Harm::GivenUpServerWon) => Err(End::Limit(Limit::ReturnedBeforeFence)),
            Some(harm) => Err(End::Limit(Limit::Consul(harm))),
        }
    }

    /// Whether the event would contradict what the operator declared with `--lost`.
    fn makes_a_lie(&self, event: &Event) -> bool {
        let (Event::Unmount(servers) | Event::Suffer(Fault::KubeletOff, servers)) = event else {
            return false;
        };
        (self.rescues.iter().flatten()).any(|it| {
            servers
                .iter()
                .any(|at| it.request.lost.contains(NAMES[*at]))
        })
    }

    fn begin(&mut self, terminal: usize, names: &Names) {
        let given_up = Vec::from_iter((0..SERVERS).filter(|at| {
            let server = &self.world.servers[*at];
            let is_named = match names {
                Names::Nobody => false,
                Names::Broken => {
                    !server.disk.is_usable()
                        || matches!(server.fault, Some(Fault::NodeOff | Fault::Pending))
                }
                Names::These(servers) => servers.contains(at),
                Names::Empty => *at < self.world.replicas && server.disk.raft.is_empty(),
            };
            is_named
                && (*at < self.world.replicas || server.claim.is_some())
                && (server.unmounted.is_none() || matches!(names, Names::Empty))
                && server.fault != Some(Fault::KubeletOff)
        }));
        for at in &given_up {
            let server = &mut self.world.servers[*at];
            let disk = server.unmounted.as_mut().unwrap_or(&mut server.disk);
            disk.is_given_up = true;
        }
        self.rescues[terminal] = Some(Rescue {
            request: Request {
                is_confirmed: true,
                lost: given_up.iter().map(|at| NAMES[*at].to_owned()).collect(),
                allowed: BTreeSet::from([Consent::ResetAcl, Consent::LoseWrites]),
                ..Request::default()
            },
            given_up,
            ..Rescue::default()
        });
    }

    /// Runs a rescue to completion, and returns whether the cluster is healthy.
    fn finish(&mut self, terminal: usize) -> Result<bool, End> {
        for round in 0..MAX_ROUNDS {
            if let Some(is_whole) = self.round(terminal, true)? {
                return Ok(is_whole);
            }
            self.happen(&Event::Settle(round % SERVERS))?;
        }
        Err(End::Broken(Broken::Endless))
    }

    /// Collects a view and acts on it. Once the rescue has terminated, returns whether the cluster
    /// is healthy.
    fn round(&mut self, terminal: usize, succeeds: bool) -> Result<Option<bool>, End> {
        let Some(mut rescue) = self.rescues[terminal].take() else {
            return Ok(Some(false));
        };
        self.world.now += 1;
        // Collecting a view attempts a write, unless ACLs deny it.
        for leader in self.world.leaders() {
            if !self.world.setup.hides_facts {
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
        rescue.begun_again.extend(empty);
        let mut history = (rescue.history.take()).unwrap_or_else(|| begin(&view, &rescue.request));
        history.see(&view);
        let next = self.rules.next(&view, &rescue.request, &history);
        match next {
            Next::Do(step) => {
                let is_done = succeeds && self.take(&step, &mut rescue)?;
                let failed = (!is_done).then(|| Failed {
                    message: String::new(),
                    kind: FailureKind::Other,
                });
                history.note_action(step.action, failed, time(self.world.now));
            }
            Next::Wait(obstacle) => {
                history.note_wait(&obstacle, view.now);
                self.world.now += obstacle.timeout.as_secs().clamp(30, 90);
            }
            Next::Healthy if !self.world.is_whole() => return Err(End::Broken(Broken::NotWhole)),
            Next::Healthy if !self.world.leads_with_all_writes() => {
                return Err(
                    if self.world.hides_a_cluster() && !self.world.lacks_nodes() {
                        End::Limit(Limit::HiddenCluster)
                    } else {
                        End::Broken(Broken::NotWhole)
                    },
                );
            }
            Next::Healthy => {
                self.reached.push("Whole".to_owned());
                return Ok(Some(true));
            }
            Next::Stop(obstacle) => {
                self.reached.push(format!("Stop({:?})", obstacle.needs));
                return Ok(Some(false));
            }
        }
        rescue.history = Some(history);
        self.rescues[terminal] = Some(rescue);
        Ok(None)
    }

    /// Executes a step and checks properties 5 and 6. Returns whether its commands succeed.
    fn take(&mut self, step: &Step, rescue: &mut Rescue) -> Result<bool, End> {
        if rescue.is_reverted {
            return Err(End::Broken(Broken::Fights));
        }
        let has_unsaved = (0..SERVERS).any(|at| {
            let server = &self.world.servers[at];
            let can_be_read = server.agent.is_some() && !server.is_out_of_reach();
            can_be_read && rescue.saved[at].is_none() && !rescue.begun_again.contains(&at)
        });
        if has_unsaved && !matches!(step.action, Action::Save(_) | Action::NewToken) {
            return Err(End::Broken(Broken::Unsaved));
        }
        match &step.action {
            Action::SaveStopped(server) => _ = rescue.saved_stopped.insert(ordinal(server)),
            // Exempt that weakened rule, which is meant to demonstrate a later violation.
            Action::Scale(replicas @ 2..) if self.rules != Rules::StartsEveryClaim => {
                let starts_unsaved = (self.world.replicas..*replicas as usize).any(|at| {
                    self.world.disk(at).is_usable()
                        && !rescue.saved_stopped.contains(&at)
                        && !rescue.request.lost.contains(NAMES[at])
                });
                if starts_unsaved {
                    return Err(End::Broken(Broken::Unsaved));
                }
            }
            _ => {}
        }
        let before = self.world.clone();
        let is_done = self.carry_out(step, rescue);
        if self.world.has_older_copy
            && matches!(
                (&step.action, &step.loss),
                (Action::Join { .. }, Loss::Nothing)
            )
            && self.world.is_at_risk()
            && !before.is_at_risk()
        {
            return Err(End::Broken(Broken::NothingWasUnknown));
        }
        let replaced = match &step.action {
            Action::Adopt { servers, .. } => servers.as_slice(),
            Action::SetAside(server) | Action::ReplaceDisk(server) => std::slice::from_ref(server),
            _ => &[],
        };
        rescue
            .begun_again
            .extend(replaced.iter().map(|it| ordinal(it)));
        if self.world.self_heals {
            rescue.is_reverted = self.world.revert(&before);
            self.reached
                .extend(rescue.is_reverted.then(|| "Reverted".to_owned()));
        }
        is_done
    }

    /// Downgrades a violation to a limitation if its property cannot hold after a disk was restored
    /// from an older copy.
    pub fn excuse(&self, end: End) -> End {
        match end {
            End::Broken(Broken::Unsaved | Broken::NothingWasUnknown | Broken::Fights) => end,
            _ if self.world.has_older_copy => End::Limit(Limit::OlderCopy),
            _ => end,
        }
    }

    /// Executes a step and checks properties 1 to 3.
    fn carry_out(&mut self, step: &Step, rescue: &mut Rescue) -> Result<bool, End> {
        let kind = format!("{:?}", step.action);
        self.reached
            .extend(kind.split([' ', '(']).next().map(str::to_owned));
        if step.action.only_reads() {
            return Ok(self.world.carry_out(&step.action, &mut rescue.saved));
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
        let hides_a_cluster = self.world.hides_a_cluster();
        if matches!(step.loss, Loss::Writes(_) | Loss::Cluster(_)) {
            self.world.give_up(&rescue.given_up);
        }
        let is_done = self.world.carry_out(&step.action, &mut rescue.saved);
        if let Action::SetAside(server) | Action::ReplaceDisk(server) = &step.action {
            rescue.given_up.retain(|at| *at != ordinal(server));
        }
        if let Action::Lead { server, .. } = &step.action
            && self.world.lacks_only_unlisted(ordinal(server))
        {
            return Err(End::Limit(Limit::UnlistedClaim));
        }
        self.check(step, &rescue.request).map_err(End::Broken)?;
        gone.retain(|at| rescue.given_up.contains(at));
        let after = self.world.forecast(&gone);
        if !after.is_worse_than(before) {
            return Ok(is_done);
        }
        let only_starts = matches!(
            step.action,
            Action::Undo { .. } | Action::RemoveFile { .. } | Action::Scale(_)
        );
        Err(match after.harm {
            Some(Harm::ClustersMet) if only_starts && hides_a_cluster => {
                End::Limit(Limit::HiddenCluster)
            }
            Some(Harm::EmptyServerVoted | Harm::NewCluster) if only_starts => {
                End::Limit(Limit::StartedBesideEmpty)
            }
            _ => End::Broken(Broken::Worse),
        })
    }

    fn check(&self, step: &Step, request: &Request) -> Result<(), Broken> {
        let may_lose = match &step.action {
            Action::Lead { .. } | Action::ReplaceDisk(_) | Action::RemoveMarker => true,
            Action::SetAside(server) => request.lost.contains(server),
            _ => false,
        };
        // `--lost` stops applying once its server has restarted without data.
        let must_show = may_lose && !matches!(step.action, Action::SetAside(_));
        let shows_loss = matches!(step.loss, Loss::Writes(_));
        if shows_loss && !may_lose || must_show && !shows_loss {
            return Err(Broken::WrongLoss);
        }
        if let Action::Lead { server, .. } = &step.action {
            if self.world.lacks_write(ordinal(server)) {
                return Err(Broken::ForcedOldData);
            }
            if self.world.has_rival(ordinal(server)) {
                return Err(Broken::Rival);
            }
        }
        if let (Action::Adopt { .. }, Some(harm)) = (&step.action, self.world.harm) {
            return Err(Broken::Lost(harm));
        }
        if !self.world.keeps_all_writes() {
            return Err(Broken::Destroyed);
        }
        Ok(())
    }
}
