//! All that convene does to a running agent. This code only computes.
//!
//! What convene cannot find out is no evidence. A call that is denied, limited, or impossible
//! without a file causes none of these actions, and a server that does not tell counts for no
//! majority.
//!
//! | convene | when | but not | `--auto-repair=false` |
//! |---|---|---|---|
//! | takes a server out of its Services | `/ready` has failed for 30 s | for a request that is denied, rate-limited or slow, while the HTTP API or the server port reports a leader | no effect |
//! | takes it out sooner | the agent reports no leader or is unresponsive for a second, while a majority has a leader | | no effect |
//! | makes a server unready and takes it out (`NotStoring`) | its Raft log has been stalled behind the leader's for 30 s | while a snapshot grows, or if no majority is caught up without this server | no effect |
//! | marks another server's Pod as not ready (`ServerSilent`) | this server is the leader, and that Pod has been unreachable for 3 s | without the RBAC permission, if no majority is reachable and ready, or if Kubernetes would replace the Pod | disables it |
//! | turns autopilot's `cleanup_dead_servers` off | a server with a stable address is ready, every 30 s | if you have set that option, or if convene could not remove a Raft peer itself | no effect |
//! | removes a Raft peer that was scaled down | a server is ready, every 30 s | if that peer reports a leader, or if the StatefulSet's replica count is unknown | no effect |
//! | makes a server join the others | it has had no leader for 5 s (15 s if it is the only Raft peer), or is not a voter after its start | while the agent is leaving | no effect |
//! | makes a client join the servers | it has lost the leader or its servers for 5 to 25 s, or the catalog does not list it | if neither the client nor any server reports a leader; only once if the servers' state is unknown | no effect |
//! | transfers leadership (`DiskSlow`) | the leader has waited for fsync during 5 of the last 10 s | if no majority is caught up on fast disks; during a snapshot save or restore and for 10 s afterwards; within 5 minutes of the last attempt; with `--disk-timeout=0` | disables it |
//! | transfers leadership *, or else restarts the leader * (`ReplicationStuck`) | a follower was restarted after a full volume in this term, and has received no entries for 15 s | while the leader's own volume is full or slow | disables it |
//! | restarts a server * | its volume was full and has space again, but the server stays behind or leaderless for 15 s | if its log has grown since, its disk is slow, a snapshot grows, or the last log indexes are unknown | disables it |
//! | restarts a server * | it has returned "Raft leader not found in server lookup mapping" for 60 s | if its gossip does not list the leader as alive, or if no majority is caught up without this server | disables it |
//! | restarts a server under the restart lock (`AddressChanged`) | its per-Pod Service has a new address in two reads, 10 s apart | if the Service is missing | no effect |
//! | restarts the container * (`ExpectChanged`) | the StatefulSet was scaled before a cluster had formed | | no effect |
//! | restarts a client * | its gossip has shut down, or it has no leader or no live server 60 s after joining servers that had a leader throughout | while it only rate-limits requests; if the servers reject its certificate, unless a restart gets it a new one (`auto_encrypt`, or valid new files) | disables it |
//! | kills the leader, and starts it again when the disk responds | an fsync has been pending for `--disk-timeout`; a restore adds 1 s per MB, up to 15 minutes | if its log or a snapshot has grown in that time, its block device has completed a write in the last 5 s, its last log index is unknown, or no majority has just completed an fsync | disables it |
//!
//! Actions marked with * back off after each restart, exponentially from a minute up to an hour.

use super::auto_repair::Repair;
use super::history::Condition::{
    ApiFails, ApiRefuses, Behind, CutOff, Lost, MissesLeader, Moved, NoSnapshot, Sealed, Still,
    Unready, VoteUnknown,
};
use super::history::{History, ProbeResult, Volume};
use super::restart_cause::RestartCause;
use super::schedule::{CALM, OFTEN, Question, RARE, SELDOM, SOON, Task, observations};
use super::witnesses::Witness;
use crate::server::view::{Answer, DiskView, Position, Servers};
use convene_consul::rpc::LogEnd;
use convene_report::{Failure, Reason};
use std::net::SocketAddr;
use std::time::Duration;

/// How long a ready server may fail its check, or stand still. In a rollout, Kubernetes 1.37 at
/// once replaces all outdated Pods that are not ready, so an election must not count.
pub const UNREADY_AFTER: Duration = Duration::from_secs(30);
/// The least time between two views that find a server cut off. A new leader reaches one server
/// before the other.
const CUT_OFF_AFTER: Duration = Duration::from_secs(1);
/// How long an agent may lack a leader, or fail to answer, without a word. An election takes 2 s.
const NOTICE_AFTER: Duration = Duration::from_secs(5);
/// How long a server may take to elect itself, if it is alone. By default, it takes about 7 s.
const LONE_ELECTION: Duration = Duration::from_secs(15);
/// How long a server with space may fail to store. An election with Consul's default timing takes
/// up to 10 s, and so does the leader's pause after a failed write.
const SEALED_AFTER: Duration = Duration::from_secs(15);
/// How long an agent may fail beside a working cluster. Gossip can need almost this long to accept
/// a server at a new address.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// A disk that needs this long for a write explains by itself why a log stands still.
const SLOW_WRITE: Duration = Duration::from_secs(2);
/// On a fast disk, the writes of [`DiskView::WINDOW`] wait for less than this time together.
pub const FAST_DISK: Duration = Duration::from_secs(1);
/// A transfer rejects writes for a moment, so leadership must not go round.
const TRANSFER_PAUSE: Duration = Duration::from_secs(300);
/// The slowest restore that is worth a wait, in bytes a second, and the longest wait.
const RESTORE_RATE: u64 = 1_000_000;
const MAX_RESTORE: Duration = Duration::from_secs(900);
/// How old an answer of the other servers may be, if an action depends on it.
const FRESH: Duration = Duration::from_secs(3);
/// How often to repeat the report of a skipped repair that is still due.
const SKIPPED_REPORT_INTERVAL: Duration = Duration::from_secs(300);

pub struct Verdict {
    /// The questions and actions that are due.
    pub tasks: Vec<Task>,
    pub restart: Option<RestartCause>,
    /// What is wrong now. The monitor says each once, for as long as it lasts.
    pub warnings: Vec<Failure>,
}

/// What follows a search for servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterSearch {
    Wait,
    Join,
    Restart,
}

pub fn decide(history: &History) -> Verdict {
    let skipped = |repair: Option<Repair>| repair.filter(|_| !history.auto_repair.is_enabled());
    let report = |repair| (Task::ReportSkipped(repair), SKIPPED_REPORT_INTERVAL);
    let restarts = restarts(history);
    let tasks = observations(history)
        .into_iter()
        .chain(actions(history))
        .filter_map(|(task, interval)| Some((task, interval?)))
        .map(|(task, interval)| skipped(task.repair()).map_or((task, interval), report))
        .chain(
            restarts
                .iter()
                .filter_map(|it| skipped(it.repair()))
                .map(report),
        )
        .filter_map(|(task, interval)| history.is_due(task, interval).then_some(task))
        .collect();
    Verdict {
        tasks,
        restart: restarts
            .into_iter()
            .find(|it| skipped(it.repair()).is_none()),
        warnings: warnings(history),
    }
}

/// Returns each action with the least time between two of its runs. `None` means not now.
fn actions(history: &History) -> Vec<(Task, Option<Duration>)> {
    let search = (Task::Search, search_interval(history));
    if history.is_client {
        return vec![search];
    }
    let is_ready = history.is_proved() && ready(history).is_ok();
    let record = if history.is_confirmed { SELDOM } else { OFTEN };
    // In a new cluster, the token is created only when there is a leader. The pauses grow, since
    // a wrong token stays unknown.
    let awaits_token = history.is_confirmed && !history.has_tried_token;
    let leads = history
        .answer
        .leader()
        .is_some_and(|it| history.cluster.own.contains(&it));
    let must_mark = leads && history.failover.to_mark().is_some();
    vec![
        search,
        (Task::AddToService, Some(OFTEN)),
        (Task::Record, is_ready.then_some(record)),
        (
            Task::KeepVotes,
            awaits_token.then_some(OFTEN.max(history.now / 20)),
        ),
        (Task::Reintroduce, must_reintroduce(history).then_some(SOON)),
        (Task::MarkSilentServer, must_mark.then_some(OFTEN)),
        (
            Task::TransferFromSlowDisk,
            must_transfer(history).then_some(TRANSFER_PAUSE),
        ),
        (
            Task::GiveUpLeadership,
            starved_follower(history).and(Some(CALM)),
        ),
    ]
}

/// Returns every cause for a restart that currently applies, the most urgent first.
fn restarts(history: &History) -> Vec<RestartCause> {
    let mut causes = Vec::new();
    if must_kill(history) {
        causes.push(RestartCause::DiskHangs(history.disk.waited.as_secs()));
    }
    if history.holds(Moved) {
        causes.extend(history.new_address.map(RestartCause::AddressChanged));
    }
    if !may_restart(history) {
        return causes;
    }
    // Consul never tries again to begin a file of its log (raft-wal 0.4.1).
    if history.lasted(Sealed) >= SEALED_AFTER
        && history.cluster.position() != Position::Unknown
        && history.disk.waited < SLOW_WRITE
    {
        causes.push(RestartCause::VolumeHasSpace);
    }
    // Another member has failed at the leader's address (hashicorp/consul#23533).
    if history.lasted(MissesLeader) >= STUCK_AFTER && others_keep_up(history) {
        causes.push(RestartCause::ServerMissesLeader);
    }
    // A search for servers has asked for this, or a leader whose transfer has failed.
    causes.extend(history.wanted_restart);
    causes
}

pub fn may_restart(history: &History) -> bool {
    history.now >= history.earliest_restart
}

fn is_view_fresh(history: &History) -> bool {
    history.has_ended_within(Task::Ask(Question::Cluster), FRESH)
}

fn others_keep_up(history: &History) -> bool {
    is_view_fresh(history) && history.cluster.majority_keeps_up()
}

/// Returns the servers of this cluster that have just stored a write, and that `counts` accepts.
/// They may have another leader already: a leader whose disk hangs cannot even resign.
fn witnesses(history: &History, counts: impl Fn(&Witness) -> bool) -> Servers {
    let voters = history.cluster.voters();
    history
        .witnesses
        .iter()
        .filter(|it| counts(it) && history.has_ended_within(Task::AskDisks, FRESH))
        .filter(|it| it.leader.is_some_and(|leader| voters.contains(&leader)))
        .filter_map(|it| it.addresses.intersection(&voters).next().copied())
        .collect()
}

/// A leader's heartbeats go on while its disk hangs (hashicorp/consul#22064). But if the other
/// disks hang too, nobody could elect, and the kill would also end all reads.
fn must_kill(history: &History) -> bool {
    let History { cluster, disk, .. } = history;
    // A snapshot file reaches its full size immediately and then shows no progress during its
    // fsync. Without a device counter, only its size hints at how long that may take.
    let bytes = match disk.device_idle {
        Some(_) => history.restore().map_or(0, |snapshot| snapshot.bytes),
        None => history.snapshot_in_progress().unwrap_or_default(),
    };
    let delay = Duration::from_secs(bytes / RESTORE_RATE).min(MAX_RESTORE);
    let hung = disk.waited.min(history.lasted(Still));
    disk.timeout.is_some_and(|timeout| hung >= timeout + delay)
        && !disk.is_device_progressing()
        && is_view_fresh(history)
        && cluster.leads()
        && cluster.log_end.is_some()
        && cluster.are_majority(&witnesses(history, |_| true))
}

pub fn is_disk_slow(history: &History) -> bool {
    history.disk.timeout.is_some() && history.disk.busy > DiskView::WINDOW / 2
}

pub fn fast_voters(history: &History) -> Servers {
    witnesses(history, |it| it.busy.is_some_and(|busy| busy < FAST_DISK))
}

fn must_transfer(history: &History) -> bool {
    is_disk_slow(history)
        && history.cluster.leads()
        && history.lasted(NoSnapshot) >= DiskView::WINDOW
        && others_keep_up(history)
        && history.cluster.are_majority(&fast_voters(history))
}

/// After a follower has failed to store a write, the leader can stop sending it the log until the
/// next election (hashicorp/raft#612). Returns the leader's term and this log's end in that case.
pub fn starved_at(history: &History) -> Option<LogEnd> {
    let is_starved = history.seal() == history.sealed_at
        && history.snapshots.as_ref().is_some_and(Vec::is_empty)
        && history.volume == Volume::Harmless
        && history.lasted(Behind) >= SEALED_AFTER;
    history.sealed_at.filter(|_| is_starved)
}

/// Returns a voter that this leader starves. Only this term counts, so that one full volume costs
/// at most one election.
pub fn starved_follower(history: &History) -> Option<SocketAddr> {
    let cluster = &history.cluster;
    let term = cluster.term()?;
    let can_start_again = history.volume != Volume::Full && history.disk.waited < SLOW_WRITE;
    if history.witnesses.is_empty() || !cluster.leads() || !can_start_again || !may_restart(history)
    {
        return None;
    }
    let starved = witnesses(history, |it| {
        it.leader == cluster.answer.leader() && it.starved_at.is_some_and(|(at, _)| at == term)
    });
    starved.intersection(&cluster.behind()).next().copied()
}

/// Unless a server's old address has left, the others accept a new one only 30 s after the failure.
/// Then a join tells them at once, while gossip can take another minute.
fn must_reintroduce(history: &History) -> bool {
    let is_unlisted = history.vote_unknown.is_some()
        || matches!(&history.vote, Some(Err(failure)) if failure.reason == Reason::NotAVoter);
    is_unlisted && history.has_leader() && !history.is_confirmed && history.now >= NOTICE_AFTER
}

/// The pauses between searches double. Those of a server stay short, since there may be no cluster
/// without it.
fn search_interval(history: &History) -> Option<Duration> {
    let is_alone = history.peers.len() == 1 && history.peers.is_subset(&history.cluster.own);
    let first = if is_alone {
        LONE_ELECTION
    } else {
        NOTICE_AFTER
    };
    let longest = if history.is_client { RARE } else { CALM };
    let lost = history.lasted(Lost).saturating_sub(history.spread);
    (lost >= first).then(|| (lost / 2).clamp(SOON, longest))
}

/// `answer` is the agent's answer after the search. `are_led` says whether the servers that were
/// found have a leader, and is `None` if none of them has told.
pub fn after_search(history: &History, answer: Answer, are_led: Option<bool>) -> AfterSearch {
    if !history.is_client {
        return AfterSearch::Join;
    }
    // Gossip can reject a server that has returned at another address, until the client restarts.
    let is_stuck = history
        .joined_at
        .is_some_and(|at| at + STUCK_AFTER <= history.now);
    match (answer, are_led) {
        (Answer::Refused | Answer::Limited | Answer::Unknown, _) => AfterSearch::Wait,
        (Answer::Leader(_), _) if history.not_a_member.is_some() => AfterSearch::Join,
        (Answer::Leader(_), _) if history.no_server_alive.is_none() => AfterSearch::Wait,
        (_, Some(true)) if is_stuck && may_restart(history) => AfterSearch::Restart,
        // The client reaches a server. Each join would send all members both ways.
        (Answer::NoLeader, Some(false)) => AfterSearch::Wait,
        (Answer::NoLeader, None) if history.has_joined => AfterSearch::Wait,
        _ => AfterSearch::Join,
    }
}

fn is_stalled(history: &History) -> bool {
    history.lasted(Behind) >= UNREADY_AFTER && history.cluster.position() == Position::Behind
}

/// After `consul snapshot restore`, the logs of all followers stand still. They must stay ready.
pub fn must_withdraw(history: &History) -> bool {
    is_stalled(history) && history.cluster.majority_keeps_up()
}

/// Whether a server that was ready, and now fails its check, also fails `/serving`.
pub fn must_leave_services(history: &History) -> bool {
    history.is_withdrawn
        || history.lasted(CutOff) >= CUT_OFF_AFTER
        || history.lasted(Unready) >= UNREADY_AFTER
}

/// `/joined`. It does not ask whether the servers list a client: after a restore, their list is
/// wrong for up to a minute, so all clients would fail at once.
pub fn joined(history: &History) -> ProbeResult {
    let line = match history.answer {
        Answer::Limited if history.is_client => "the agent limits its requests".to_owned(),
        _ => format!("leader {}", leader(history)?),
    };
    history
        .no_server_alive
        .clone()
        .map_or(Ok(format!("joined: {line}")), Err)
}

/// `/ready`. A vote that was proved for this agent counts until another answer is known.
pub fn ready(history: &History) -> ProbeResult {
    if history.is_client {
        return joined(history);
    }
    if history.is_withdrawn {
        return Err(not_storing(&history.disk));
    }
    let leader = leader(history)?;
    let vote = history.vote.clone().ok_or_else(|| unanswered(history))??;
    history
        .not_forwarding
        .clone()
        .map_or(Ok(format!("{vote}, leader {leader}")), Err)
}

/// `/serving`.
pub fn serving(history: &History) -> ProbeResult {
    match ready(history) {
        Err(failure) if history.serves => {
            Ok(format!("still serving: {}: {failure}", failure.reason))
        }
        answer => answer,
    }
}

/// `/live`. A missing leader never fails it.
pub fn live(history: &History) -> ProbeResult {
    match &history.live {
        _ if history.disk.hangs() => {
            Ok("live: the disk hangs, and a restart would not help".into())
        }
        Some(answer) => answer.clone(),
        None => Ok("live: the agent has not answered yet".into()),
    }
}

fn leader(history: &History) -> Result<SocketAddr, Failure> {
    match history.answer {
        Answer::Leader(leader) => Ok(leader),
        Answer::NoLeader => Err(Failure::new(Reason::NoLeader, "no leader is known")),
        Answer::NoServer => {
            let message = format!("no leader is known: {}", unanswered(history));
            Err(Failure::new(Reason::NoLeader, message))
        }
        _ => Err(unanswered(history)),
    }
}

fn unanswered(history: &History) -> Failure {
    let failure = history.api_failure.clone().or(history.vote_unknown.clone());
    failure.unwrap_or(Failure::new(
        Reason::AgentUnavailable,
        "the agent has not answered yet",
    ))
}

pub fn not_storing(disk: &DiskView) -> Failure {
    let cause = match &disk.error {
        Some(error) => format!("writes to its volume fail with: {error}"),
        None => "see whether its disk hangs or is full".to_owned(),
    };
    let message =
        format!("this server lacks writes that a majority has, and stores nothing: {cause}");
    Failure::new(Reason::NotStoring, message)
}

fn warnings(history: &History) -> Vec<Failure> {
    let History { disk, volume, .. } = history;
    let mut warnings = Vec::new();
    if [ApiRefuses, ApiFails, VoteUnknown]
        .iter()
        .any(|it| history.lasted(*it) >= NOTICE_AFTER)
    {
        warnings.push(unanswered(history));
    }
    if *volume == Volume::Full {
        let message = "the volume is almost full, so Consul may be unable to write its log";
        warnings.push(Failure::new(Reason::VolumeNotWritable, message));
    }
    if disk.hangs() {
        let message = format!(
            "a write to the volume has not returned for {} s",
            disk.waited.as_secs()
        );
        warnings.push(Failure::new(Reason::DiskHangs, message));
    }
    let could_store = disk.busy < FAST_DISK && disk.error.is_none() && *volume == Volume::Harmless;
    if history.is_withdrawn {
        warnings.push(not_storing(disk));
    } else if is_stalled(history) && could_store && history.holds(NoSnapshot) {
        let message = "the leader's heartbeats arrive, but its entries reach neither this server nor \
                       a majority. This server's disk works: see whether the network drops large \
                       packets";
        warnings.push(Failure::new(Reason::NotReplicated, message));
    }
    warnings
}

#[cfg(test)]
mod tests;
