//! The auto-repair switch, and the actions that it disables. Auto-repair covers the disruptive
//! actions that convene takes on its own, such as restarting an agent or transferring leadership.

use convene_pod::values;
use std::fmt;

/// An action that convene takes only while auto-repair is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repair {
    KillHungLeader,
    RestartAfterFullVolume,
    /// Restart a server whose Consul no longer has the live leader in its internal table of
    /// servers, and therefore cannot forward requests.
    RestartForUntrackedLeader,
    RestartClient,
    ReplaceSlowLeader,
    /// Force an election, because the leader has stopped replicating to a follower.
    ReplaceStuckLeader,
    /// Transfer leadership, because the leader still has the read limit.
    ReplaceLimitedLeader,
    MarkUnreachablePod,
}

/// The flag `--auto-repair`, and the Pod annotation that overrides it.
#[derive(Debug, Clone)]
pub struct AutoRepair {
    enabled_by_flag: bool,
    /// The annotation's value at the last successful read of the Pod.
    annotation: Option<String>,
    is_pod_read_forbidden: bool,
}

impl Default for AutoRepair {
    fn default() -> Self {
        Self::new(true)
    }
}

impl AutoRepair {
    pub fn new(enabled_by_flag: bool) -> Self {
        Self {
            enabled_by_flag,
            annotation: None,
            is_pod_read_forbidden: false,
        }
    }

    /// A valid annotation takes precedence over the flag.
    pub fn is_enabled(&self) -> bool {
        self.annotation
            .as_deref()
            .and_then(|value| values::boolean(value).ok())
            .unwrap_or(self.enabled_by_flag)
    }

    /// Whether the last attempt to read the Pod was denied.
    pub fn is_pod_read_forbidden(&self) -> bool {
        self.is_pod_read_forbidden
    }

    /// Records a successful read of the Pod. Returns whether the annotation has changed.
    pub fn record_annotation(&mut self, value: Option<&str>) -> bool {
        let has_changed = self.annotation.as_deref() != value;
        self.annotation = value.map(str::to_owned);
        self.is_pod_read_forbidden = false;
        has_changed
    }

    /// Records a denied read of the Pod. As after any API error, the annotation's last known value
    /// stays in effect.
    pub fn record_forbidden(&mut self) {
        self.is_pod_read_forbidden = true;
    }
}

/// Completes the sentence "convene would …".
impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillHungLeader => "kill the agent, because it is the leader and its disk is hung",
            Self::RestartAfterFullVolume => {
                "restart the agent, because its Raft log has been stalled since the volume was full"
            }
            Self::RestartForUntrackedLeader => {
                "restart the agent, because it cannot forward requests to the leader"
            }
            Self::RestartClient => "restart the agent, because it cannot rejoin the servers",
            Self::ReplaceSlowLeader => "transfer leadership, because this server's disk is slow",
            Self::ReplaceStuckLeader => {
                "transfer leadership or restart the agent, because replication to a follower is \
                 stuck"
            }
            Self::ReplaceLimitedLeader => "transfer leadership, because this server refuses reads",
            Self::MarkUnreachablePod => "mark an unreachable server's Pod as not ready",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_annotation_overrides_the_flag() {
        for (flag, annotation, expected) in [
            (true, None, true),
            (false, None, false),
            (true, Some("false"), false),
            (true, Some(" Off"), false),
            (false, Some("true"), true),
            (true, Some("paused"), true),
            (false, Some(""), false),
        ] {
            let mut auto_repair = AutoRepair::new(flag);
            // Start with the opposite value, which the case's annotation must replace.
            auto_repair.record_annotation(Some(&(!expected).to_string()));
            assert!(auto_repair.record_annotation(annotation));
            assert!(!auto_repair.record_annotation(annotation));
            auto_repair.record_forbidden();
            assert_eq!(auto_repair.is_enabled(), expected, "{flag}, {annotation:?}");
        }
    }
}
