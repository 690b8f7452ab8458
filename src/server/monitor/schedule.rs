//! The monitor's tasks, and when it asks its questions. A calm agent gets only the cheap ones. The
//! [rules](super::rules) say when the actions are due.

use super::auto_repair::Repair;
use super::failover::ROUND;
use super::history::{Condition, History, Volume};
use super::rules;
use crate::server::view::Answer;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The intervals between two runs of a task.
pub const URGENT: Duration = Duration::from_millis(250);
pub const OFTEN: Duration = Duration::from_secs(1);
pub const SOON: Duration = Duration::from_secs(5);
pub const CALM: Duration = Duration::from_secs(10);
pub const SELDOM: Duration = Duration::from_secs(30);
/// For what costs much, if thousands of clients do it.
pub const RARE: Duration = Duration::from_secs(60);

/// What a probe can ask too, since it needs no access to Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Question {
    /// Does the API answer at all?
    Live,
    /// Who leads?
    Leader,
    /// Does gossip list a live server? The agent scans all members for this.
    Members,
    /// Does this server vote, and has it applied the log?
    Vote,
    /// Do requests reach the leader?
    Forwarding,
    /// What do all servers say?
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Ask(Question),
    /// Do the servers list this client as alive? Only their leader answers.
    AskCatalog,
    /// Do the disks of the other servers work?
    AskDisks,
    ReadVolume,
    ReadService,
    ReadPods,
    ReadAutoRepairAnnotation,
    ConnectToPods,

    AddToService,
    /// Release the restart lock, and save the state of the cluster.
    Record,
    /// Turn autopilot's cleanup off as soon as Consul knows convene's token.
    KeepVotes,
    /// Tell the other servers this server's address, which is faster than gossip.
    Reintroduce,
    /// Search for servers, and join them.
    Search,
    MarkSilentServer,
    TransferFromSlowDisk,
    GiveUpLeadership,
    /// Log a repair that is due while auto-repair is disabled.
    ReportSkipped(Repair),
}

impl Task {
    /// `None` for a task that runs even without auto-repair.
    pub fn repair(self) -> Option<Repair> {
        match self {
            Self::MarkSilentServer => Some(Repair::MarkUnreachablePod),
            Self::TransferFromSlowDisk => Some(Repair::ReplaceSlowLeader),
            Self::GiveUpLeadership => Some(Repair::ReplaceStuckLeader),
            _ => None,
        }
    }
}

/// When each task last began and ended.
#[derive(Default)]
pub struct Schedule {
    begun: BTreeMap<Task, Duration>,
    ended: BTreeMap<Task, Duration>,
    running: BTreeSet<Task>,
}

impl Schedule {
    /// Makes a task due, whatever its interval.
    pub fn hasten(&mut self, task: Task) {
        self.begun.remove(&task);
    }
}

impl History {
    pub fn begin(&mut self, task: Task) {
        self.schedule.begun.insert(task, self.now);
        self.schedule.running.insert(task);
    }

    pub fn end(&mut self, task: Task) {
        self.schedule.ended.insert(task, self.now);
        self.schedule.running.remove(&task);
    }

    /// A task never runs twice at a time.
    pub fn is_due(&self, task: Task, interval: Duration) -> bool {
        let begun = self.schedule.begun.get(&task);
        !self.schedule.running.contains(&task) && begun.is_none_or(|at| *at + interval <= self.now)
    }

    pub fn has_ended_within(&self, task: Task, age: Duration) -> bool {
        self.schedule
            .ended
            .get(&task)
            .is_some_and(|at| *at + age >= self.now)
    }
}

/// Returns the tasks that only observe, each with its present interval. `None` means not now.
pub fn observations(history: &History) -> Vec<(Task, Option<Duration>)> {
    let ask = |question| (Task::Ask(question), interval(history, question));
    let annotation = if history.auto_repair.is_pod_forbidden() {
        RARE
    } else {
        CALM
    };
    if history.is_client {
        let catalog = if history.not_a_member.is_some() {
            CALM
        } else {
            RARE
        };
        return vec![
            ask(Question::Leader),
            ask(Question::Members),
            // Only a client that has lost the cluster can need a repair. Thousands of healthy ones
            // must not poll the API server.
            (
                Task::ReadAutoRepairAnnotation,
                history.holds(Condition::Lost).then_some(annotation),
            ),
            (
                Task::AskCatalog,
                (history.has_leader() && history.now >= RARE).then_some(catalog),
            ),
        ];
    }
    let disks = if rules::is_disk_slow(history) || history.disk.hangs() {
        Some(OFTEN)
    } else {
        (!history.cluster.behind().is_empty()).then_some(CALM)
    };
    let has_right = history.failover.has_right();
    vec![
        (Task::ReadVolume, Some(OFTEN)),
        ask(Question::Leader),
        ask(Question::Vote),
        ask(Question::Forwarding),
        ask(Question::Cluster),
        (Task::AskDisks, disks.filter(|_| history.cluster.leads())),
        (Task::ReadService, Some(CALM)),
        (Task::ReadAutoRepairAnnotation, Some(annotation)),
        (Task::ReadPods, Some(if has_right { CALM } else { SELDOM })),
        (Task::ConnectToPods, has_right.then_some(ROUND)),
    ]
}

/// Returns how often to ask a question. `None` if its answer does not matter now.
pub fn interval(history: &History, question: Question) -> Option<Duration> {
    use Question::{Cluster, Forwarding, Leader, Live, Members, Vote};
    let has_leader = history.has_leader();
    let votes = matches!(history.vote, Some(Ok(_)));
    match question {
        Live => Some(OFTEN),
        Leader if history.is_client => Some(SOON),
        Leader if !has_leader || history.failover.to_mark().is_some() => Some(URGENT),
        Leader => Some(OFTEN),
        Members if !has_leader && history.answer != Answer::Limited => None,
        Members if history.no_server_alive.is_some() => Some(SOON),
        Members => Some(RARE),
        Vote if !votes || !history.is_confirmed && !history.is_proved() => {
            has_leader.then_some(URGENT)
        }
        Vote => has_leader.then_some(CALM),
        Forwarding => (has_leader && !history.is_proved()).then_some(SOON),
        Cluster if history.answer == Answer::Refused => None,
        Cluster if history.serves && history.holds(Condition::CutOff) => Some(URGENT),
        Cluster if looks_wrong(history) => Some(OFTEN),
        Cluster if history.volume == Volume::Full => Some(SOON),
        Cluster => Some(CALM),
    }
}

fn looks_wrong(history: &History) -> bool {
    history.serves && (!history.has_leader() || history.answer != history.cluster.answer)
        || history.peers.is_empty()
        || history.disk.busy >= rules::FAST_DISK
        || history.disk.error.is_some()
        || history.holds(Condition::Behind)
        || matches!(history.volume, Volume::HasSpaceAgain(_))
}
