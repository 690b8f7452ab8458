//! Finds what rules out the *read limit*, with which a starting server refuses reads until it has
//! applied its log. `convene run` inspects its own process, and the tools a manifest.

use crate::agent::{Agent, Form, Setting};
use crate::leave::Leave;
use crate::scripts::container_with_seed_script;
use convene_consul::config::AgentConfig;
use convene_kubernetes::pod::LEAVE;
use k8s_openapi::api::apps::v1::StatefulSetSpec;

/// The environment variable of `--refuse-reads-until-ready`.
pub const READ_LIMIT_VAR: &str = "CONVENE_REFUSE_READS_UNTIL_READY";

/// A part of the user's setup that rules the read limit out. The variant names are logged.
///
/// So does config that convene cannot read, with which `convene run` starts the command unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    NotSupervised,
    /// See [`seed_container`].
    SeedScript,
    EventWatch,
    RequestLimits,
    NoApi,
    /// Only `convene run` detects this obstacle and the following ones.
    Wrapper,
    Version,
    Certificate,
    NoReload,
}

impl Obstacle {
    /// Finds an obstacle for an agent that runs, or is about to run, in this `form`. What the
    /// manifest does not show is no obstacle, because `convene run` checks again.
    pub fn in_manifest(agent: &Agent, form: Form) -> Option<Self> {
        if form != Form::Run {
            Some(Self::NotSupervised)
        } else if seed_container(agent, form).is_some() {
            Some(Self::SeedScript)
        } else {
            // A file that the manifest does not show may enable the other port.
            Self::in_config(&agent.config, &agent.overrides)
                .filter(|obstacle| *obstacle != Self::NoApi || agent.has_all_config)
        }
    }

    /// Finds an obstacle in the agent's settings. `flags` are those that no file can override.
    pub fn in_config(config: &AgentConfig, flags: &AgentConfig) -> Option<Self> {
        if config.has_event_watch() {
            Some(Self::EventWatch)
        } else if flags.get("limits.request_limits").is_some() {
            Some(Self::RequestLimits)
        } else {
            (!config.has_http_api()).then_some(Self::NoApi)
        }
    }

    pub fn cause(self) -> &'static str {
        match self {
            Self::NotSupervised => "convene does not run alongside the agent",
            Self::SeedScript => {
                "a script in the Pod appears to both read and write Consul's data, so a refused \
                 read could make it overwrite a value"
            }
            Self::EventWatch => "a config reload would run the handler of an event watch again",
            Self::RequestLimits => "an -hcl flag sets limits.request_limits",
            Self::NoApi => "the agent has no HTTP API, which reports how much it has applied",
            Self::Wrapper => "the agent's program is a script, and not Consul's binary",
            Self::Version => "Consul is older than 1.15",
            Self::Certificate => "convene cannot use the certificate to query the leader",
            Self::NoReload => "convene may neither signal the agent nor request a config reload",
        }
    }

    pub fn way_out(self) -> &'static str {
        match self {
            Self::NotSupervised => "use convene run as the entrypoint, without --exec",
            Self::SeedScript => {
                "let that script write with `-cas -modify-index=0`, or first wait with `until \
                 consul catalog datacenters; do sleep 1; done`, and don't set \
                 CONVENE_REFUSE_READS_UNTIL_READY to false. If a failed read cannot make the script \
                 write, set that variable to true"
            }
            Self::EventWatch => "move that watch to a client agent",
            Self::RequestLimits => "move that setting to a config file",
            Self::NoApi => "enable ports.http or ports.https",
            Self::Wrapper => "pass Consul's binary to the script, as in `SCRIPT consul agent`",
            Self::Version => "upgrade Consul",
            Self::Certificate => "follow the advice of CertificateUnusable",
            Self::NoReload => "give the container the capability KILL, or run it as Consul's user",
        }
    }
}

/// Returns the name of a container whose [seed script](crate::scripts::container_with_seed_script)
/// rules the limit out. `None` if the user has explicitly turned the limit on.
pub fn seed_container<'a>(agent: &Agent<'a>, form: Form) -> Option<&'a str> {
    if form != Form::Run || agent.convene().refuse_reads_until_ready == Setting::Is(true) {
        return None;
    }
    container_with_seed_script(agent, form)
}

/// Whether the manifest turns the read limit off.
pub fn is_declined(agent: &Agent) -> bool {
    agent.convene().refuse_reads_until_ready == Setting::Is(false)
}

/// Whether a server under convene keeps its vote when its Pod is replaced. `advertises_service` is
/// whether it advertises a per-Pod Service.
///
/// Without the limit, such a server answers from an old state until the leader retries it. One that
/// leaves is contacted as soon as it joins again, and does so only while it replays a long log.
pub fn keeps_vote(agent: &Agent, stateful_set: &StatefulSetSpec, advertises_service: bool) -> bool {
    let metadata = stateful_set.template.metadata.as_ref();
    let annotation = metadata.and_then(|it| it.annotations.as_ref()?.get(LEAVE));
    let leave_override = annotation.and_then(|text| Leave::of_annotation(text).ok()?);
    match leave_override.or(agent.convene().leave.get()) {
        Some(Leave::Always) => false,
        Some(Leave::Never) => true,
        Some(Leave::Auto) | None => advertises_service,
    }
}
