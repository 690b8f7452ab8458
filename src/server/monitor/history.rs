//! What convene has seen during one run of the agent: the latest answers, and how long each
//! condition has held. Times count from the preparation of its start.

use super::auto_repair::AutoRepair;
use super::failover::Failover;
use super::restart_cause::RestartCause;
use super::rules;
use super::schedule::{Question, Schedule, Task};
use super::witnesses::Witness;
use crate::server::observe::vote::NotProved;
use crate::server::view::{Answer, ClusterView, DiskView, Position, Servers};
use crate::volume::Snapshot;
use convene_consul::rpc::LogEnd;
use convene_report::Failure;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

/// The answer to a probe, as one line for people.
pub type ProbeResult = Result<String, Failure>;

/// Something that observations have shown, one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The agent's API refuses connections.
    ApiRefuses,
    /// The agent's API fails in another way, which says nothing about the cluster.
    ApiFails,
    /// The agent knows no leader, or a client has lost its servers.
    Lost,
    /// The check of `/ready` fails.
    Unready,
    /// This server names no leader, although a majority has one.
    CutOff,
    /// The last check of this server's vote has brought no answer.
    VoteUnknown,
    /// Consul has forgotten the leader, although gossip lists the leader as alive.
    MissesLeader,
    /// Neither the log nor a snapshot has changed.
    Still,
    /// As `Still`, and the log lacks entries of the leader.
    Behind,
    /// As `Still`, behind or without a leader, although the volume has space again.
    Sealed,
    /// Consul neither writes nor restores a snapshot.
    NoSnapshot,
    /// This server's own Service has the same new address.
    Moved,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Volume {
    /// The volume was never full, or the log has grown since.
    #[default]
    Harmless,
    Full,
    /// With the first end of the log that was seen since.
    HasSpaceAgain(Option<LogEnd>),
}

#[derive(Default)]
pub struct History {
    pub is_client: bool,
    /// A random delay of a client's search, since all clients may lose their servers at once.
    pub spread: Duration,
    /// Restarts that may not help wait for this time.
    pub earliest_restart: Duration,
    /// The [seal](Self::seal) of an earlier agent that was restarted for a full volume.
    pub sealed_at: Option<LogEnd>,
    pub auto_repair: AutoRepair,

    pub now: Duration,
    pub schedule: Schedule,
    /// When each condition was first and last seen.
    conditions: BTreeMap<Condition, Range<Duration>>,

    pub answer: Answer,
    /// What the API alone has brought.
    pub api_answer: Answer,
    /// Why the API has not told the leader. The server port may have.
    pub api_failure: Option<Failure>,
    pub live: Option<ProbeResult>,
    pub no_server_alive: Option<Failure>,
    pub not_a_member: Option<Failure>,
    /// The last known answer to whether this server votes, and has applied the log.
    pub vote: Option<ProbeResult>,
    pub vote_unknown: Option<Failure>,
    /// The error with which this server answers requests for the leader.
    pub not_forwarding: Option<Failure>,

    pub cluster: ClusterView,
    /// The last Raft peers and the last end of the log that were known.
    pub peers: Servers,
    pub log_end: Option<LogEnd>,
    pub disk: DiskView,
    pub volume: Volume,
    /// The snapshots that this agent has begun. Raft never deletes an unfinished one of a former.
    pub snapshots: Option<Vec<Snapshot>>,
    /// The size of the snapshot in Consul's temporary directory, if there is one.
    pub temp_snapshot: Option<u64>,
    /// The other servers whose disks have just stored a write.
    pub witnesses: Vec<Witness>,
    pub(super) failover: Failover,
    pub advertise: Option<IpAddr>,
    pub new_address: Option<IpAddr>,

    /// Whether `/serving` succeeds.
    pub serves: bool,
    /// Whether this server is unready until it stores writes again.
    pub is_withdrawn: bool,
    /// Whether it is recorded that the server is ready.
    pub is_confirmed: bool,
    /// Whether `KeepVotes` has ended in another way than with an unknown token.
    pub has_tried_token: bool,
    /// Whether a search has made the agent join a server since it became `Lost`.
    pub has_joined: bool,
    /// When the agent first joined servers that have had a leader at every search since.
    pub joined_at: Option<Duration>,
    /// Set by a task that has found that only a restart helps.
    pub wanted_restart: Option<RestartCause>,
}

impl History {
    pub fn holds(&self, condition: Condition) -> bool {
        self.conditions.contains_key(&condition)
    }

    /// The time from the first to the last observation of a condition. So a condition gets no older
    /// while convene cannot see.
    pub fn lasted(&self, condition: Condition) -> Duration {
        let seen = self.conditions.get(&condition);
        seen.map_or(Duration::ZERO, |seen| seen.end.saturating_sub(seen.start))
    }

    pub fn note(&mut self, condition: Condition, holds: bool) {
        if holds {
            self.conditions
                .entry(condition)
                .or_insert(self.now..self.now)
                .end = self.now;
        } else {
            self.conditions.remove(&condition);
        }
    }

    pub fn has_leader(&self) -> bool {
        self.answer.leader().is_some()
    }

    /// Whether the last check itself has shown that this server votes.
    pub fn is_proved(&self) -> bool {
        matches!(self.vote, Some(Ok(_))) && self.vote_unknown.is_none()
    }

    pub fn note_answer(&mut self, answer: Answer, api_failure: Option<Failure>) {
        if answer != self.answer {
            self.schedule.hasten(Task::Ask(Question::Vote));
            self.note(Condition::MissesLeader, false);
        }
        let is_lost = match answer {
            Answer::Leader(_) => self.no_server_alive.is_some() || self.not_a_member.is_some(),
            Answer::NoLeader | Answer::NoServer => true,
            // A client passes the question on, and may wait for servers that are gone.
            Answer::Silent => self.is_client,
            Answer::Refused | Answer::Limited | Answer::Unknown => false,
        };
        let is_refused = answer == Answer::Refused;
        self.note(Condition::Lost, is_lost);
        self.note(Condition::ApiRefuses, is_refused);
        self.note(
            Condition::ApiFails,
            api_failure.is_some() && !is_refused && !is_lost,
        );
        self.has_joined &= is_lost;
        self.joined_at.take_if(|_| !is_lost);
        (self.answer, self.api_failure) = (answer, api_failure);
        if self.has_leader() {
            self.note(Condition::CutOff, false);
        }
        self.note_readiness();
    }

    pub fn note_vote(&mut self, vote: Result<String, NotProved>) {
        self.vote_unknown = None;
        match vote {
            Ok(line) => {
                self.vote = Some(Ok(line));
                self.note_forwarding(None, false);
            }
            Err(NotProved::No(failure)) => self.vote = Some(Err(failure)),
            Err(NotProved::Unknown(failure)) => self.vote_unknown = Some(failure),
        }
        self.note(Condition::VoteUnknown, self.vote_unknown.is_some());
        self.note_readiness();
    }

    /// A failure takes seconds, so a later check of the vote may have disproved it.
    pub fn note_forwarding(&mut self, failure: Option<Failure>, misses_leader: bool) {
        self.not_forwarding = failure.filter(|_| !self.is_proved());
        self.note(Condition::MissesLeader, misses_leader && !self.is_proved());
    }

    pub fn note_cluster(&mut self, view: ClusterView) {
        let position = view.position();
        let has_stored = changes(&mut self.log_end, view.log_end);
        if let Volume::HasSpaceAgain(log_end) = &mut self.volume
            && changes(log_end, view.log_end)
        {
            self.volume = Volume::Harmless;
        }
        if has_stored {
            self.note(Condition::Still, false);
        }
        if view.log_end.is_some() {
            self.note(Condition::Still, true);
        }
        if has_stored || matches!(position, Position::Leads | Position::Level) {
            self.note(Condition::Behind, false);
            self.note(Condition::Sealed, false);
            self.is_withdrawn = false;
        } else if position != Position::Unknown {
            self.note(
                Condition::Sealed,
                matches!(self.volume, Volume::HasSpaceAgain(_)),
            );
            if position == Position::Behind {
                self.note(Condition::Behind, true);
            }
        }
        if let Some(peers) = &view.peers {
            self.peers.clone_from(peers);
        }
        let names_none = matches!(view.answer, Answer::NoLeader | Answer::Silent);
        self.note(
            Condition::CutOff,
            names_none && view.has_other_leader(&self.peers),
        );
        self.cluster = view;
        self.is_withdrawn |= rules::must_withdraw(self);
        self.note_readiness();
    }

    /// Records whether the discovered servers have a leader. Time spent in an outage is not the
    /// client's fault, so anything but a leader resets its restart timer.
    pub fn note_search(&mut self, servers_have_leader: Option<bool>) {
        self.joined_at
            .take_if(|_| servers_have_leader != Some(true));
    }

    pub fn note_join(&mut self, servers_have_leader: Option<bool>) {
        self.has_joined = true;
        if servers_have_leader == Some(true) {
            self.joined_at.get_or_insert(self.now);
        }
    }

    pub fn note_space(&mut self, is_full: bool) {
        if is_full {
            self.volume = Volume::Full;
            self.note(Condition::Sealed, false);
        } else if self.volume == Volume::Full {
            self.volume = Volume::HasSpaceAgain(None);
        }
    }

    pub fn note_snapshots(&mut self, snapshots: Vec<Snapshot>) {
        let has_moved = changes(&mut self.snapshots, Some(snapshots));
        if has_moved {
            for condition in [Condition::Still, Condition::Behind, Condition::Sealed] {
                self.note(condition, false);
            }
        }
        self.note(
            Condition::NoSnapshot,
            !has_moved && self.snapshot_in_progress().is_none(),
        );
    }

    /// The size of the largest snapshot that Consul is saving, installing or restoring.
    pub fn snapshot_in_progress(&self) -> Option<u64> {
        self.snapshots
            .iter()
            .flatten()
            .filter(|snapshot| snapshot.is_partial)
            .chain(self.restore())
            .map(|snapshot| snapshot.bytes)
            .chain(self.temp_snapshot)
            .max()
    }

    pub fn note_address(&mut self, new: Option<IpAddr>) {
        self.note(Condition::Moved, new.is_some() && new == self.new_address);
        self.new_address = new;
    }

    /// Returns the leader's term, and the index at which this log ends. A sealed log has no entry
    /// of a leader that was elected later.
    pub fn seal(&self) -> Option<LogEnd> {
        let ((term, _), (_, index)) = self.cluster.leaders_end().zip(self.log_end)?;
        Some((term, index))
    }

    /// Returns the snapshot that is being restored: it is of this term, and beyond the log's end.
    pub fn restore(&self) -> Option<&Snapshot> {
        let (term, index) = self.log_end?;
        let mut snapshots = self.snapshots.iter().flatten();
        snapshots.rfind(|snapshot| snapshot.term == term && snapshot.index > index)
    }

    fn note_readiness(&mut self) {
        let is_ready = rules::ready(self).is_ok();
        self.note(Condition::Unready, !is_ready);
        self.serves = is_ready || self.serves && !rules::must_leave_services(self);
    }
}

/// Stores `seen` in `known` unless it is `None`. Returns whether it replaces a different value.
fn changes<T: PartialEq>(known: &mut Option<T>, seen: Option<T>) -> bool {
    let differs = known.is_some() && seen.is_some() && *known != seen;
    *known = seen.or(known.take());
    differs
}
