//! Whether this server is a voter that has applied the log and can forward requests to the leader.

use crate::monitor::check_error::VoterCheckError;
use crate::tracking::Streak;
use convene_report::{Failure, Reason};
use std::time::Duration;

#[derive(Default)]
pub struct VoterHealth {
    /// The result of the last conclusive voter check.
    result: Option<Result<String, Failure>>,
    /// Set if the most recent check was inconclusive.
    check_error: Option<Failure>,
    /// Active while consecutive voter checks are inconclusive.
    inconclusive: Streak,
    forwarding_error: Option<Failure>,
    /// Active while the leader is missing from Consul's internal table of servers, although gossip
    /// lists the leader as alive.
    leader_untracked: Streak,
    /// Why Consul denied the last test of convene's ACL token, which the voter check needs.
    token_problem: Option<Failure>,
    token_denied: Streak,
    is_readiness_recorded: bool,
    is_done_disabling_cleanup: bool,
}

impl VoterHealth {
    /// The result of the last conclusive check. An inconclusive check leaves it unchanged.
    pub fn result(&self) -> Option<&Result<String, Failure>> {
        self.result.as_ref()
    }

    /// Whether the last conclusive check succeeded.
    pub fn is_voter(&self) -> bool {
        matches!(self.result, Some(Ok(_)))
    }

    /// Whether the most recent check succeeded, rather than only an earlier one.
    pub fn is_verified(&self) -> bool {
        self.is_voter() && self.check_error.is_none()
    }

    /// Whether the leader does not list this server as a voter, or could not be queried.
    pub fn may_be_unlisted(&self) -> bool {
        self.check_error.is_some()
            || matches!(&self.result, Some(Err(failure)) if failure.reason == Reason::NotAVoter)
    }

    /// Whether the leader lists this server as a voter, but not as a gossip member.
    pub fn is_pruned(&self) -> bool {
        matches!(&self.result, Some(Err(failure)) if failure.reason == Reason::ServerPruned)
    }

    /// Why the most recent check was inconclusive.
    pub fn check_error(&self) -> Option<&Failure> {
        self.check_error.as_ref()
    }

    pub fn inconclusive_for(&self) -> Duration {
        self.inconclusive.duration()
    }

    /// The error that this server returns for requests it should forward to the leader.
    pub fn forwarding_error(&self) -> Option<&Failure> {
        self.forwarding_error.as_ref()
    }

    pub fn leader_untracked_for(&self) -> Duration {
        self.leader_untracked.duration()
    }

    /// The problem with convene's ACL token, if it has lasted for at least `duration`.
    pub fn token_problem_for(&self, duration: Duration) -> Option<&Failure> {
        if self.token_denied.duration() < duration {
            return None;
        }
        self.token_problem.as_ref()
    }

    /// Whether convene has persisted that the server is ready, and released the restart lock.
    pub fn is_readiness_recorded(&self) -> bool {
        self.is_readiness_recorded
    }

    /// Whether the attempt to disable autopilot's cleanup of dead servers has had a final result.
    /// An unknown ACL token is not final, because the token may not have been created yet.
    pub fn is_done_disabling_cleanup(&self) -> bool {
        self.is_done_disabling_cleanup
    }

    pub fn mark_readiness_recorded(&mut self) {
        self.is_readiness_recorded = true;
    }

    pub fn record_disable_cleanup_attempt(&mut self, is_token_unknown: bool) {
        self.is_done_disabling_cleanup = !is_token_unknown;
    }

    /// Adopts a success that an earlier `convene check` process persisted on the volume.
    pub fn restore_success(&mut self, summary: String) {
        self.result = Some(Ok(summary));
    }

    pub(super) fn record_check(&mut self, now: Duration, result: Result<String, VoterCheckError>) {
        self.check_error = None;
        match result {
            Ok(summary) => {
                self.result = Some(Ok(summary));
                self.record_forwarding(now, None, false);
            }
            Err(VoterCheckError::Failed(failure)) => self.result = Some(Err(failure)),
            Err(VoterCheckError::Inconclusive(failure)) => self.check_error = Some(failure),
        }
        self.inconclusive.observe(now, self.check_error.is_some());
    }

    pub(super) fn record_forwarding(
        &mut self,
        now: Duration,
        error: Option<Failure>,
        is_leader_untracked: bool,
    ) {
        // A failing request takes seconds, so a voter check may have succeeded in the meantime. The
        // error is then stale, and is dropped.
        let is_stale = self.is_verified();
        self.forwarding_error = if is_stale { None } else { error };
        self.leader_untracked
            .observe(now, is_leader_untracked && !is_stale);
    }

    pub(super) fn record_token_check(&mut self, now: Duration, problem: Option<Failure>) {
        self.token_denied.observe(now, problem.is_some());
        self.token_problem = problem;
    }

    pub(super) fn record_leader_change(&mut self) {
        self.leader_untracked.reset();
    }
}
