//! Decides when the agent starts again after a restart, and what its next run inherits.

use super::auto_repair::AutoRepair;
use super::restart_cause::RestartCause;
use super::state::MonitorState;
use convene_consul::LogPosition;
use std::time::Duration;

/// The bounds of the restart backoff, which is how long an agent must have run before auto-repair
/// may restart it. The backoff doubles with each restart, so that ineffective restarts become rare.
const MIN_RESTART_BACKOFF: Duration = Duration::from_secs(60);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(3600);
/// The bounds of the delay before restarting a leader that was killed for a hung disk. The first
/// restart is immediate. The maximum is low, because the cluster lacks a voter in the meantime.
const MIN_DISK_BACKOFF: Duration = Duration::from_secs(5);
const MAX_DISK_BACKOFF: Duration = Duration::from_secs(30);

/// When a stopped agent starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStart {
    Now,
    /// This long after the disk has completed an fsync.
    AfterFsync(Duration),
    /// convene exits, so that Kubernetes restarts the container.
    InNewContainer,
}

/// What convene remembers from one run of the agent to the next.
pub struct RestartHistory {
    auto_repair: AutoRepair,
    restart_backoff: Duration,
    disk_backoff: Duration,
    /// Where the log was stalled at the last restart for a sealed log.
    stall_before_restart: Option<LogPosition>,
}

impl RestartHistory {
    /// A server's first restart has no backoff, because the whole cluster may be waiting for it.
    pub fn for_server(auto_repair: AutoRepair) -> Self {
        Self {
            auto_repair,
            restart_backoff: Duration::ZERO,
            disk_backoff: Duration::ZERO,
            stall_before_restart: None,
        }
    }

    pub fn for_client(auto_repair: AutoRepair) -> Self {
        Self {
            restart_backoff: MIN_RESTART_BACKOFF,
            ..Self::for_server(auto_repair)
        }
    }

    /// Passes the history on to the state of a new run.
    pub fn begin_run(&self, state: &mut MonitorState) {
        state.auto_repair = self.auto_repair.clone();
        state.restart.set_backoff(self.restart_backoff);
        state
            .replication
            .set_stall_before_restart(self.stall_before_restart);
    }

    /// Records that a run has ended in `state`, for this `cause`.
    pub fn end_run(&mut self, cause: RestartCause, state: &MonitorState) -> NextStart {
        self.auto_repair = state.auto_repair.clone();
        if cause == RestartCause::LogSealed {
            self.stall_before_restart = state.replication.stall_point();
        }
        match cause {
            RestartCause::AddressChanged(_) => NextStart::Now,
            RestartCause::ExpectChanged { .. } => NextStart::InNewContainer,
            RestartCause::DiskHung(_) => {
                let delay = self.disk_backoff;
                self.disk_backoff = (delay * 2).clamp(MIN_DISK_BACKOFF, MAX_DISK_BACKOFF);
                NextStart::AfterFsync(delay)
            }
            _ => {
                self.restart_backoff =
                    (self.restart_backoff * 2).clamp(MIN_RESTART_BACKOFF, MAX_RESTART_BACKOFF);
                NextStart::Now
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second of the next run in which auto-repair may restart the agent.
    fn backoff_s(history: &RestartHistory) -> Option<u64> {
        let mut state = MonitorState::default();
        history.begin_run(&mut state);
        (0..=3600).find(|second| {
            state.advance_to(Duration::from_secs(*second));
            state.may_restart()
        })
    }

    #[test]
    fn only_repairs_double_the_restart_backoff() {
        let (state, auto_repair) = (MonitorState::default(), AutoRepair::default());
        assert_eq!(
            backoff_s(&RestartHistory::for_client(auto_repair.clone())),
            Some(60)
        );
        let mut history = RestartHistory::for_server(auto_repair);
        for expected in [0, 60, 120, 240, 480, 960, 1920, 3600, 3600] {
            history.end_run(RestartCause::AddressChanged([10, 0, 0, 1].into()), &state);
            history.end_run(RestartCause::DiskHung(5), &state);
            assert_eq!(backoff_s(&history), Some(expected));
            let next_start = history.end_run(RestartCause::LeaderUntracked, &state);
            assert_eq!(next_start, NextStart::Now);
        }
    }

    #[test]
    fn delay_after_a_hung_disk_doubles_up_to_30_s() {
        let mut history = RestartHistory::for_server(AutoRepair::default());
        for expected in [0, 5, 10, 20, 30, 30].map(Duration::from_secs) {
            let next_start = history.end_run(RestartCause::DiskHung(5), &MonitorState::default());
            assert_eq!(next_start, NextStart::AfterFsync(expected));
        }
    }

    #[test]
    fn annotation_stays_in_effect_after_a_restart() {
        let mut history = RestartHistory::for_server(AutoRepair::default());
        let (mut first_run, mut second_run) = (MonitorState::default(), MonitorState::default());
        first_run.auto_repair.record_annotation(Some("false"));
        history.end_run(RestartCause::DiskHung(5), &first_run);
        history.begin_run(&mut second_run);
        assert!(!second_run.auto_repair.is_enabled());
    }
}
