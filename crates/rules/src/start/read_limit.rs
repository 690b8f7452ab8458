//! Decides whether a server starts with the *read limit*: a rate limit of zero reads, which
//! `--refuse-reads-until-ready` sets until the server has caught up.
//!
//! A restarted server answers stale reads from an old or empty state, and client agents ignore its
//! readiness. They do retry a read on another server if the limit refuses it. The
//! [monitor](crate::monitor::state::ReadLimit) lifts the limit with a config reload.

/// The facts that determine whether a server can start with the read limit.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimitFacts {
    pub is_client: bool,
    /// Whether another server reports itself as the leader.
    pub has_other_leader: bool,
    pub has_probe_port: bool,
    /// Whether the command starts Consul through a program other than its image's entrypoint.
    pub has_wrapper: bool,
    pub runs_other_programs: bool,
    pub is_config_complete: bool,
    /// Whether the user's request limits are in effect, or are in a flag, which no file overrides.
    pub has_request_limits: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLimitPlan {
    Set,
    /// A client serves no reads from a state of its own.
    NotNeeded,
    /// This server may be elected, and no other server is known to have better answers.
    NoLeader,
    Skip(Obstacle),
}

/// A part of the user's setup that rules the read limit out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("with --exec, convene does not keep running to lift the limit")]
    Exec,
    #[error("without --probe-port, the server could be Ready while it still refuses reads")]
    NoProbePort,
    #[error("a wrapper starts Consul, and may not pass on the limit or survive its reload")]
    Wrapper,
    #[error("convene cannot read all of the agent's config")]
    UnreadConfig,
    #[error(
        "the agent runs watches, script checks or `consul exec`, which the limit would fail and \
         the reload would restart"
    )]
    OtherPrograms,
    #[error("the agent's config turns on limits.request_limits, or sets it with -hcl")]
    RequestLimits,
}

pub fn plan(facts: ReadLimitFacts) -> ReadLimitPlan {
    if facts.is_client {
        return ReadLimitPlan::NotNeeded;
    }
    let obstacles = [
        (Obstacle::NoProbePort, !facts.has_probe_port),
        (Obstacle::Wrapper, facts.has_wrapper),
        (Obstacle::UnreadConfig, !facts.is_config_complete),
        (Obstacle::OtherPrograms, facts.runs_other_programs),
        (Obstacle::RequestLimits, facts.has_request_limits),
    ];
    match obstacles.into_iter().find(|(_, applies)| *applies) {
        Some((obstacle, _)) => ReadLimitPlan::Skip(obstacle),
        None if facts.has_other_leader => ReadLimitPlan::Set,
        None => ReadLimitPlan::NoLeader,
    }
}

#[cfg(test)]
mod tests {
    use super::ReadLimitPlan::{NoLeader, NotNeeded, Set, Skip};
    use super::*;

    type Change = fn(&mut ReadLimitFacts);

    #[test]
    fn limit_is_set_only_if_it_helps_and_can_be_lifted() {
        let cases: [(Change, ReadLimitPlan); 9] = [
            (|_| {}, Set),
            (|it| it.is_client = true, NotNeeded),
            (
                |it| (it.is_client, it.has_probe_port) = (true, false),
                NotNeeded,
            ),
            (|it| it.has_other_leader = false, NoLeader),
            (|it| it.has_probe_port = false, Skip(Obstacle::NoProbePort)),
            (|it| it.has_wrapper = true, Skip(Obstacle::Wrapper)),
            (
                |it| it.is_config_complete = false,
                Skip(Obstacle::UnreadConfig),
            ),
            (
                |it| it.runs_other_programs = true,
                Skip(Obstacle::OtherPrograms),
            ),
            (
                |it| it.has_request_limits = true,
                Skip(Obstacle::RequestLimits),
            ),
        ];
        for (change, expected) in cases {
            let mut facts = ReadLimitFacts {
                is_client: false,
                has_other_leader: true,
                has_probe_port: true,
                has_wrapper: false,
                runs_other_programs: false,
                is_config_complete: true,
                has_request_limits: false,
            };
            change(&mut facts);
            assert_eq!(plan(facts), expected, "{facts:?}");
        }
    }
}
