//! Reads from a manifest whether the servers need the *read limit* of `--refuse-reads-until-ready`,
//! and whether they can have it.
//!
//! A server that keeps its vote through a restart answers from an old state until the leader
//! retries it. One that leaves is contacted as soon as it joins again, so it needs no limit.

use crate::agent::{Agent, Form};
use convene_consul::config::AgentConfig;
use convene_kubernetes::pod::LEAVE;
use k8s_openapi::api::apps::v1::StatefulSetSpec;

/// The environment variable of `--refuse-reads-until-ready`.
pub const READ_LIMIT_VAR: &str = "CONVENE_REFUSE_READS_UNTIL_READY";

/// A part of a manifest that rules the read limit out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    NotSupervised,
    NoProbePort,
    Wrapper,
    OtherPrograms,
    RequestLimits,
    /// The limit would work, but the reload that lifts it drops any token that was set through the
    /// agent's API, as by a postStart hook. `convene run` does not check this.
    UnpersistedTokens,
}

impl Obstacle {
    /// Finds an obstacle for an agent that runs, or is about to run, in this `form`. What the
    /// manifest does not show is no obstacle, because `convene run` checks again.
    pub fn in_manifest(agent: &Agent, form: Form) -> Option<Self> {
        if form != Form::Run {
            Some(Self::NotSupervised)
        } else if agent.command.has_agent_wrapper() {
            Some(Self::Wrapper)
        } else if agent.overrides.get("limits.request_limits").is_some() {
            Some(Self::RequestLimits)
        } else {
            Self::in_config(&agent.config)
        }
    }

    /// Finds a setting with which `convene run` ignores the flag.
    pub fn in_config(config: &AgentConfig) -> Option<Self> {
        if config.runs_other_programs() {
            Some(Self::OtherPrograms)
        } else {
            config.limits_requests().then_some(Self::RequestLimits)
        }
    }

    pub fn cause(self) -> &'static str {
        match self {
            Self::NotSupervised => "convene does not run alongside the agent",
            Self::NoProbePort => "convene has no probe port",
            Self::Wrapper => "a wrapper starts the agent",
            Self::OtherPrograms => "the agent runs watches, script checks or consul exec",
            Self::RequestLimits => "the agent has request limits of its own",
            Self::UnpersistedTokens => {
                "with ACLs, its config reload would drop a token that was set through the agent API"
            }
        }
    }

    pub fn way_out(self) -> &'static str {
        match self {
            Self::NotSupervised => "use convene run as the entrypoint, without --exec",
            Self::NoProbePort => "set CONVENE_PROBE_PORT to 8510",
            Self::Wrapper => "start Consul directly, or through the entrypoint of its image",
            Self::OtherPrograms => "move these programs to a client agent",
            Self::RequestLimits => "remove limits.request_limits",
            Self::UnpersistedTokens => "turn on acl.enable_token_persistence",
        }
    }
}

/// Whether a server under convene keeps its vote when its Pod is replaced. `advertises_service` is
/// whether it advertises a per-Pod Service.
pub fn keeps_vote(agent: &Agent, stateful_set: &StatefulSetSpec, advertises_service: bool) -> bool {
    let metadata = stateful_set.template.metadata.as_ref();
    let annotation = metadata.and_then(|it| it.annotations.as_ref()?.get(LEAVE));
    let leave = annotation.cloned().or(agent.convene().leave);
    match leave.map(|value| value.trim().to_lowercase()).as_deref() {
        Some("always") => false,
        Some("never") => true,
        _ => advertises_service,
    }
}

/// Whether the agent keeps the tokens that were set through its API when it reloads its config.
pub fn persists_tokens(config: &AgentConfig) -> bool {
    config.boolean("acl.enable_token_persistence") == Some(true)
}

/// Whether the agent has ACLs, and does not [persist its tokens](persists_tokens).
pub fn drops_tokens(config: &AgentConfig) -> bool {
    config.acls_enabled() == Some(true) && !persists_tokens(config)
}
