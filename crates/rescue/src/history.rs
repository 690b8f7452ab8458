//! The operator's request, and the record of what the rescue has done and observed since.

use super::action::{Action, Blocker, Consent, Loss, Milestone, Needs};
use convene_cluster::model::{Server, View};
use convene_consul::raft_files::Replay;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The maximum number of attempts for each action.
pub(super) const MAX_ATTEMPTS: usize = 2;

/// The options of `convene rescue`.
#[derive(Debug, Clone, Default)]
pub struct RescueRequest {
    /// Whether `--yes` was given. Without it, the plan is only printed.
    pub is_confirmed: bool,
    /// The names, addresses or node IDs of servers whose data is permanently lost.
    pub lost: BTreeSet<String>,
    /// A snapshot to restore as the last step.
    pub restore: Option<PathBuf>,
    /// The losses accepted by flags, whether or not the plan shows them.
    pub allowed: BTreeSet<Consent>,
    /// Whether the operator provided an ACL token.
    pub has_token: bool,
}

/// Why an action failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionError {
    pub message: String,
    pub kind: ActionErrorKind,
}

/// The causes of failure that the rules distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionErrorKind {
    /// Consul's ACLs denied a request.
    Denied,
    /// A join was rejected because of a gossip key mismatch.
    GossipKey,
    /// The connection to Kubernetes failed, or `kubectl` timed out. This says nothing about the
    /// cluster, and the command may still be running.
    Disconnected,
    /// `kubectl` could not start its command in the container.
    NotStarted,
    /// An agent did not respond to a request, which it may still be processing.
    NoResponse,
    /// Kubernetes has confirmed that a stopped server's volume cannot be mounted, or has no data.
    NotMounted,
    /// A temporary agent, needed to snapshot a copy of the Raft log, cannot start in the server's
    /// container. That agent has no data, so the log is not the cause.
    NoSecondAgent,
    /// The request that sends a snapshot to the leader failed, and may have replaced the data.
    RestoreSent,
    /// That request failed before Consul had read the whole snapshot, so it changed nothing.
    RestoreNotApplied,
    Other,
}

/// One attempt at an action.
#[derive(Debug, Clone)]
pub struct ActionAttempt {
    pub action: Action,
    /// When its commands finished.
    pub at: Timestamp,
    pub error: Option<ActionError>,
}

/// The state that a rescue carries from one view to the next.
#[derive(Debug, Clone, Default)]
pub struct RescueHistory {
    pub attempts: Vec<ActionAttempt>,
    /// The [`Action::milestone`] names recorded by this run and by earlier, unfinished runs.
    pub(super) milestones: BTreeSet<String>,
    /// The losses that the operator accepted with a flag.
    pub(super) allowed: BTreeSet<Consent>,
    /// The losses shown in the initial plan, which `--yes` accepts.
    pub(super) shown_losses: Vec<Loss>,
    /// The servers that were seen empty or had their data replaced, by this run or by one that it
    /// resumes. `--lost` does not apply to data that they received afterwards.
    pub(super) emptied: BTreeSet<String>,
    /// The voters in the last two leaderless views. The last view alone may lack some, because a
    /// leader that is elected while the view is being collected immediately removes dead voters.
    pub(super) recent_voters: [BTreeSet<String>; 2],
    /// A summary of each server's saved log, and when it was saved.
    pub(super) logs: BTreeMap<String, (Replay, Timestamp)>,
    /// When a server last reported a leader, or else when this run started.
    pub(super) leader_seen_at: Timestamp,
    /// When the last action finished, or else when this run started.
    pub(super) last_action_at: Timestamp,
    /// The blocker being waited on, identified by its `needs` and `timeout`, and when the wait
    /// started.
    pub(super) waiting: Option<((Needs, SignedDuration), Timestamp)>,
}

impl RescueHistory {
    /// Returns the consent that `loss` requires, unless the operator has already given it.
    pub(super) fn missing_consent(&self, loss: &Loss) -> Option<Consent> {
        let consent = loss.consent()?;
        let was_shown = match loss {
            // An ACL reset always needs its flag, even if the plan showed it.
            Loss::Acl => false,
            Loss::Writes(servers) if !servers.iter().all(|name| self.was_disk_loss_shown(name)) => {
                false
            }
            Loss::WritesAndIntentions(_) => self.shown_losses.contains(loss),
            _ => self
                .shown_losses
                .iter()
                .any(|shown| shown.consent() == Some(consent)),
        };
        (!was_shown && !self.allowed.contains(&consent)).then_some(consent)
    }

    /// Whether the initial plan showed the loss of this server's disk.
    fn was_disk_loss_shown(&self, server: &String) -> bool {
        self.shown_losses.iter().any(|loss| {
            matches!(loss, Loss::Writes(servers) | Loss::WritesAndIntentions(servers) if servers.contains(server))
        })
    }

    /// Updates the history from a new view.
    pub fn observe(&mut self, view: &View) {
        let empty_servers = view.all_servers().filter(|server| server.is_empty());
        self.emptied
            .extend(empty_servers.map(|server| server.name.clone()));
        if view.all_servers().any(Server::reports_leader) {
            self.leader_seen_at = view.now;
        } else {
            self.recent_voters = [
                std::mem::take(&mut self.recent_voters[1]),
                view.voter_names(),
            ];
        }
    }

    /// Whether a server was a voter just before the current leader was elected.
    pub(super) fn was_voter(&self, server: &Server) -> bool {
        self.recent_voters
            .iter()
            .any(|names| names.contains(&server.name))
    }

    pub fn record_attempt(&mut self, action: Action, error: Option<ActionError>, at: Timestamp) {
        if error.is_none() {
            match &action {
                Action::MoveDataAside(server) | Action::ReplaceDisk(server) => {
                    self.emptied.insert(server.clone());
                }
                Action::MergeSplit { servers, .. } => self.emptied.extend(servers.iter().cloned()),
                _ => {}
            }
            self.milestones
                .extend(action.milestone().map(Milestone::stored_name));
        }
        self.attempts.push(ActionAttempt { action, at, error });
        (self.last_action_at, self.waiting) = (at, None);
    }

    pub fn record_wait(&mut self, blocker: &Blocker, now: Timestamp) {
        self.waiting = Some((
            (blocker.needs, blocker.timeout),
            self.waiting_since(blocker, now),
        ));
    }

    /// Returns when the wait for this kind of blocker started, or `now` if the wait is new.
    pub(super) fn waiting_since(&self, blocker: &Blocker, now: Timestamp) -> Timestamp {
        match self.waiting {
            Some((kind, since)) if kind == (blocker.needs, blocker.timeout) => since,
            _ => now,
        }
    }

    /// Whether this run or an earlier one performed an action of this kind.
    pub(super) fn has_milestone(&self, milestone: Milestone) -> bool {
        self.milestones.contains(&milestone.stored_name())
    }

    /// Whether this run attempted at least one action, and only read-only ones.
    pub(super) fn is_read_only_so_far(&self) -> bool {
        !self.attempts.is_empty()
            && self
                .attempts
                .iter()
                .all(|attempt| attempt.action.is_read_only())
    }

    /// Whether this run has attempted an action, and none of its last one's commands can still be
    /// running.
    pub(super) fn is_last_result_known(&self) -> bool {
        use ActionErrorKind::{Disconnected, NoResponse, RestoreSent};
        !self.attempts.is_empty()
            && !matches!(
                self.last_error_kind(),
                Some(Disconnected | NoResponse | RestoreSent)
            )
    }

    /// Returns why the last action failed, if it did.
    pub(super) fn last_error_kind(&self) -> Option<ActionErrorKind> {
        self.attempts.last()?.error_kind()
    }

    pub(super) fn attempts_for(
        &self,
        action: &Action,
    ) -> impl DoubleEndedIterator<Item = &ActionAttempt> {
        self.attempts
            .iter()
            .filter(move |attempt| attempt.action == *action)
    }

    /// Whether `action` has used up its attempts. A denial no longer counts once the rescue has
    /// created a token.
    pub(super) fn is_exhausted(&self, action: &Action) -> bool {
        let token_created_at = self.token_created_at();
        self.attempts_for(action)
            .filter(|attempt| !(attempt.was_denied() && Some(attempt.at) <= token_created_at))
            .count()
            >= MAX_ATTEMPTS
    }

    /// When this run created a management token, if it has.
    pub(super) fn token_created_at(&self) -> Option<Timestamp> {
        let mut attempts = self.attempts_for(&Action::NewToken);
        Some(attempts.find(|attempt| attempt.error.is_none())?.at)
    }

    /// Whether ACLs denied the last attempt at `action`.
    pub(super) fn was_denied(&self, action: &Action) -> bool {
        let last = self.attempts_for(action).next_back();
        last.is_some_and(ActionAttempt::was_denied)
    }

    /// Whether the last attempt at `action` succeeded, and no server has reported a leader since.
    pub(super) fn succeeded_since_last_leader(&self, action: &Action) -> bool {
        let last = self.attempts_for(action).next_back();
        last.is_some_and(|attempt| attempt.error.is_none() && attempt.at >= self.leader_seen_at)
    }

    /// This run's successful actions, in order.
    pub(super) fn successes(&self) -> impl DoubleEndedIterator<Item = &Action> {
        self.attempts
            .iter()
            .filter(|attempt| attempt.error.is_none())
            .map(|attempt| &attempt.action)
    }

    /// Whether this run has restored its snapshot.
    pub(super) fn has_restored(&self) -> bool {
        self.successes().any(|action| *action == Action::Restore)
    }

    /// Whether a server was empty, and may have received new data since.
    pub(super) fn may_have_new_data(&self, server: &Server) -> bool {
        self.emptied.contains(&server.name) && !server.is_empty()
    }

    /// How many times a server's data has been saved.
    pub(super) fn save_count(&self, server: &String) -> usize {
        self.successes()
            .filter(|action| matches!(action, Action::Save(servers) if servers.contains(server)))
            .count()
    }
}

impl ActionAttempt {
    fn error_kind(&self) -> Option<ActionErrorKind> {
        Some(self.error.as_ref()?.kind)
    }

    fn was_denied(&self) -> bool {
        self.error_kind() == Some(ActionErrorKind::Denied)
    }

    /// Whether the action succeeded recently and may still take effect.
    pub(super) fn is_in_progress(&self, view: &View) -> bool {
        self.error.is_none() && view.is_within(self.action.settle_time(), self.at)
    }
}
