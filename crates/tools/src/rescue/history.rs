//! What the person wants, and what has happened since.

use super::action::{Action, Consent, Loss, Needs, Noted, Obstacle};
use crate::cluster::{ClusterView, Server};
use convene_consul::raft_files::Replay;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// How often an action may be tried.
pub(super) const TRIES: usize = 2;

/// What the person wants.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub is_confirmed: bool,
    /// The names, addresses or node IDs of servers whose data is lost for ever.
    pub lost: BTreeSet<String>,
    /// The snapshot that replaces all data at the end.
    pub restore: Option<PathBuf>,
    /// The losses that flags allow, whether or not the plan shows them.
    pub allowed: BTreeSet<Consent>,
    pub has_token: bool,
}

/// Why an action failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failed {
    pub message: String,
    pub kind: FailureKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// A server refused another one because of a gossip key.
    GossipKey,
    /// No Pod could mount the disk of a stopped server, or it has no data.
    NotMounted,
    /// No further agent starts in the server's container, even without data.
    NoSecondAgent,
    Other,
}

#[derive(Debug, Clone)]
pub struct Done {
    pub action: Action,
    /// When its commands ended.
    pub at: Timestamp,
    pub failed: Option<Failed>,
}

#[derive(Debug, Clone, Default)]
pub struct History {
    pub done: Vec<Done>,
    /// What [`Action::noted`] says of the actions of this run, and of earlier runs that did not
    /// end.
    pub(super) noted: BTreeSet<String>,
    /// The losses that the person has allowed by a flag.
    pub(super) allowed: BTreeSet<Consent>,
    /// The losses of the first plan, which `--yes` allows.
    pub(super) shown: Vec<Loss>,
    /// The servers that were empty at some time, or got other data. `--lost` does not give up the
    /// data that they have received since.
    pub(super) emptied: BTreeSet<String>,
    /// The voters in the last two views without a leader. A new leader at once removes the voters
    /// that do not run, and that can happen while the last view is being collected.
    pub(super) voted: [BTreeSet<String>; 2],
    /// What the saved data of each server shows, and when it was saved.
    pub(super) logs: BTreeMap<String, (Replay, Timestamp)>,
    /// When this run began, or a server last saw a leader.
    pub(super) led_at: Timestamp,
    /// When this run began, or its last action ended.
    pub(super) acted_at: Timestamp,
    /// The kind of obstacle that the rescue waits at, and since when.
    pub(super) waiting: Option<((Needs, SignedDuration), Timestamp)>,
}

impl History {
    /// Returns the consent that a loss needs, and that the person has not given.
    pub(super) fn missing_consent(&self, loss: &Loss) -> Option<Consent> {
        let consent = loss.consent()?;
        let was_shown = match loss {
            Loss::Acl => false,
            Loss::Writes(servers) if !servers.iter().all(|name| self.has_shown_disk(name)) => false,
            Loss::WritesAndIntentions(_) => self.shown.contains(loss),
            _ => self.shown.iter().any(|it| it.consent() == Some(consent)),
        };
        (!was_shown && !self.allowed.contains(&consent)).then_some(consent)
    }

    /// Whether the first plan gave up the disk of this server.
    fn has_shown_disk(&self, server: &String) -> bool {
        self.shown.iter().any(|loss| {
            matches!(loss, Loss::Writes(servers) | Loss::WritesAndIntentions(servers) if servers.contains(server))
        })
    }

    /// Notes what a new view shows.
    pub fn see(&mut self, view: &ClusterView) {
        let empty = view.all().filter(|server| server.is_empty());
        self.emptied.extend(empty.map(|server| server.name.clone()));
        if view.all().any(Server::sees_leader) {
            self.led_at = view.now;
        } else {
            self.voted = [std::mem::take(&mut self.voted[1]), view.voter_names()];
        }
    }

    /// Whether a server was a voter just before the cluster got its leader.
    pub(super) fn has_voted(&self, server: &Server) -> bool {
        self.voted.iter().any(|names| names.contains(&server.name))
    }

    pub fn note_action(&mut self, action: Action, failed: Option<Failed>, at: Timestamp) {
        if failed.is_none() {
            match &action {
                Action::SetAside(server) | Action::ReplaceDisk(server) => {
                    self.emptied.insert(server.clone());
                }
                Action::Adopt { servers, .. } => self.emptied.extend(servers.iter().cloned()),
                _ => {}
            }
        }
        self.noted
            .extend(action.noted().filter(|_| failed.is_none()).map(Noted::word));
        self.done.push(Done { action, at, failed });
        (self.acted_at, self.waiting) = (at, None);
    }

    pub fn note_wait(&mut self, obstacle: &Obstacle, now: Timestamp) {
        self.waiting = Some((
            (obstacle.needs, obstacle.timeout),
            self.waits_since(obstacle, now),
        ));
    }

    pub(super) fn waits_since(&self, obstacle: &Obstacle, now: Timestamp) -> Timestamp {
        match self.waiting {
            Some((kind, since)) if kind == (obstacle.needs, obstacle.timeout) => since,
            _ => now,
        }
    }

    /// Whether this run, or an earlier one, has done an action of this kind.
    pub(super) fn has(&self, noted: Noted) -> bool {
        self.noted.contains(&noted.word())
    }

    /// Whether this run has tried actions, and none of them changes anything.
    pub(super) fn has_only_read(&self) -> bool {
        !self.done.is_empty() && self.done.iter().all(|done| done.action.only_reads())
    }

    pub(super) fn tries(&self, action: &Action) -> impl DoubleEndedIterator<Item = &Done> {
        self.done.iter().filter(move |done| done.action == *action)
    }

    pub(super) fn is_exhausted(&self, action: &Action) -> bool {
        self.tries(action).count() >= TRIES
    }

    /// Whether an action has succeeded, and no server has seen a leader since.
    pub(super) fn is_done_since_leader(&self, action: &Action) -> bool {
        let last = self.tries(action).next_back();
        last.is_some_and(|done| done.failed.is_none() && done.at >= self.led_at)
    }

    /// The actions of this run that succeeded.
    pub(super) fn successes(&self) -> impl DoubleEndedIterator<Item = &Action> {
        let done = self.done.iter().filter(|done| done.failed.is_none());
        done.map(|done| &done.action)
    }

    /// How often a server's data was saved.
    pub(super) fn saves(&self, server: &String) -> usize {
        self.successes()
            .filter(|action| matches!(action, Action::Save(servers) if servers.contains(server)))
            .count()
    }
}

impl Done {
    /// Whether the action may still have its effect.
    pub(super) fn is_under_way(&self, view: &ClusterView) -> bool {
        self.failed.is_none() && view.is_within(self.action.takes(), self.at)
    }
}
