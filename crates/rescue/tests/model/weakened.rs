//! Deliberately weakened rules, which show that the search can detect violations. Each one
//! falsifies the view given to the production rules, or overrides their step.

use super::events::WorldEvent;
use super::schedule::Move;
use super::world::{RescueWorld, ServerFault};
use convene_cluster::model::{DataCounts, Known, PodState, Storage, View, WriteAvailability};
use convene_rescue::{
    Action, Loss, RescueDecision, RescueHistory, RescueRequest, RescueStep, next, plan,
};
use raft::RaftCluster;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RuleSet {
    Production,
    /// Without a leader, forces the newest server regardless of the others' data.
    ForcesDespiteMajority,
    /// Forces a leader without first fencing the other servers' data.
    NoFence,
    /// Treats an unresponsive server as present without comparing its log.
    SkipsUnknownLog,
    /// Treats an empty data directory as a deleted PVC, although the disk may only be unmounted.
    EmptyIsLost,
    /// Scales up to start every PVC beyond the replica count.
    StartsEveryClaim,
    /// Rolls back a rollout that has already completed.
    UndoesEndedRollout,
    /// Saves data before replacing it, but not before a join or a start.
    SavesLate,
    /// Joins all servers at once, regardless of their last log index.
    JoinsAll,
    /// Keeps whichever of two clusters has more KV entries.
    CountsKeys,
    /// Replaces a cluster's data one server at a time while its leader is running.
    ReplacesWhileRunning,
    /// Empties a server even though its `bootstrap_expect` is 1.
    IgnoresExpect,
    /// Keeps the PVC of a server that looks empty.
    KeepsClaims,
    /// Reapplies a change that was reverted.
    RepeatsChanges,
}

impl RuleSet {
    /// Whether a schedule could trigger this rule. Filtering speeds up the search for a rule that
    /// rarely matters.
    pub fn may_matter(self, size: usize, moves: &[Move]) -> bool {
        self != Self::SkipsUnknownLog
            || size == 5
                && moves
                    .iter()
                    .any(|it| matches!(it, Move::World(WorldEvent::Inject(ServerFault::Slow, _))))
                && moves
                    .iter()
                    .any(|it| matches!(it, Move::World(WorldEvent::DeleteClaims(_))))
    }

    pub fn view(self, world: &RescueWorld) -> View {
        let mut view = world.view();
        let best = view.most_current_server().map(|(server, _)| server.ordinal);
        let has_leader = !world.leaders().is_empty();
        let fewest = view
            .all_servers()
            .filter_map(|it| Some(it.data_counts?.keys))
            .min();
        for server in &mut view.servers {
            let at = server.ordinal as usize;
            match self {
                Self::ForcesDespiteMajority
                    if !has_leader && server.has_data() && best != Some(server.ordinal) =>
                {
                    (server.agent, server.state) = (Known::default(), PodState::Missing);
                    (server.storage, server.start_count) = (Storage::ClaimGone, 0);
                    server.disk = Known::default();
                }
                Self::SkipsUnknownLog if server.agent.get().is_none() && !server.is_down() => {
                    let mut agent = world.agent_view(at);
                    agent.last_log = Some((0, 0));
                    server.agent = Known::Is(agent);
                }
                Self::EmptyIsLost if server.is_empty() => {
                    (server.storage, server.start_count) = (Storage::ClaimGone, 0);
                }
                Self::UndoesEndedRollout if !server.is_down() && world.revisions.current > 0 => {
                    server.revision = Some((world.revisions.current - 1).to_string());
                }
                Self::JoinsAll => {
                    if let Known::Is(agent) = &mut server.agent {
                        agent.last_log = Some((1, 1));
                    }
                }
                Self::CountsKeys => {
                    let smallest = server
                        .data_counts
                        .as_mut()
                        .filter(|it| Some(it.keys) == fewest);
                    smallest
                        .into_iter()
                        .for_each(|it| *it = DataCounts::default());
                }
                Self::IgnoresExpect => server.settings.bootstraps_alone = false,
                Self::KeepsClaims => {
                    if let Storage::Claim(claim) = &mut server.storage {
                        claim.is_replaceable = false;
                    }
                }
                _ => {}
            }
        }
        view
    }

    pub fn next(
        self,
        view: &View,
        request: &RescueRequest,
        history: &RescueHistory,
    ) -> RescueDecision {
        let step = match self {
            Self::NoFence => (plan(view, request, history).into_iter().flatten())
                .find(|step| matches!(step.action, Action::ForceLeader { .. })),
            Self::StartsEveryClaim if view.writes() != WriteAvailability::Accepted => {
                view.outside_replica_range.last().map(|last| RescueStep {
                    action: Action::Scale(last.ordinal + 1),
                    reason: String::new(),
                    loss: Loss::Nothing,
                })
            }
            Self::SavesLate => (plan(view, request, history).into_iter().flatten())
                .find(|step| matches!(step.action, Action::Join { .. } | Action::Scale(_))),
            Self::ReplacesWhileRunning => match next(view, request, history) {
                RescueDecision::Do(mut step) => {
                    if let Action::MergeSplit { to_suspend, .. } = &mut step.action {
                        to_suspend.clear();
                    }
                    Some(step)
                }
                _ => None,
            },
            Self::RepeatsChanges => {
                let mut history = history.clone();
                history
                    .attempts
                    .retain(|attempt| matches!(attempt.action, Action::Save(_)));
                return next(view, request, &history);
            }
            _ => None,
        };
        step.map_or_else(|| next(view, request, history), RescueDecision::Do)
    }
}
