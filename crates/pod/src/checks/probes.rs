//! Checks the probes of the agent's container.

use super::{Mistake, Problem};
use crate::agent::{Agent, Form, Setting};
use crate::command::CommandLine;
use k8s_openapi::api::core::v1::{Container, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The probe paths of `convene run` that report whether the server is a voter.
const VOTER_PATHS: [&str; 2] = ["/ready", "/serving"];

/// Returns the command or the URL path of a probe.
fn target(probe: &Option<Probe>) -> String {
    let command = probe
        .as_ref()
        .and_then(|it| it.exec.as_ref()?.command.as_ref());
    let path = || probe.as_ref()?.http_get.as_ref()?.path.clone();
    command
        .map(|command| command.join(" "))
        .or_else(path)
        .unwrap_or_default()
}

/// Whether a probe succeeds only on a voter.
pub fn checks_voter(probe: &Option<Probe>) -> bool {
    let target = target(probe);
    target.contains("operator") || target.contains("check ready") || VOTER_PATHS.contains(&&*target)
}

/// Whether a probe is convene's readiness probe, or runs a script file that may call it.
pub fn may_be_convenes_readiness(probe: &Option<Probe>) -> bool {
    let command = CommandLine::of_exec(probe.as_ref().and_then(|it| it.exec.as_ref()));
    let target = target(probe);
    command.calls_convene("check") && command.has_word("ready")
        || command.script_file().is_some()
        || VOTER_PATHS.iter().any(|path| target.contains(path))
}

/// Whether a probe fails without a leader. An HTTP probe of `/v1/status/leader` does not, because
/// Consul always returns 200. Only an exec probe can inspect the response body.
pub fn needs_leader(probe: &Option<Probe>) -> bool {
    let target = target(probe);
    checks_voter(probe)
        || target.contains("leader") && !target.starts_with("/v1/")
        || target.contains("check joined")
        || target == "/joined"
}

/// Finds a liveness probe that needs a leader. A single server elects itself, so it passes.
pub fn liveness_probe(container: &Container, servers: usize) -> Option<Mistake> {
    (servers > 1 && needs_leader(&container.liveness_probe)).then(|| {
        Mistake::new(
            Problem::LivenessProbe,
            "the liveness probe fails without a leader, so Kubernetes restarts the servers before \
             they can elect one",
            "remove the probe",
        )
    })
}

/// Returns the port of the first HTTP probe that requests one of convene's paths.
pub fn convene_probe_port(container: &Container) -> Option<&IntOrString> {
    let probes = container.liveness_probe.iter();
    let mut requests = probes
        .chain(&container.readiness_probe)
        .filter_map(|probe| probe.http_get.as_ref());
    let request = requests.find(|request| {
        (request.path.as_deref()).is_some_and(|it| it == "/live" || VOTER_PATHS.contains(&it))
    })?;
    Some(&request.port)
}

/// Finds an HTTP probe that targets convene on a port where convene does not listen.
pub fn probe_port(agent: &Agent) -> Option<Mistake> {
    if agent.form == Form::Plain {
        return None;
    }
    let port = convene_probe_port(agent.container)?;
    if agent.form.exits_before_agent() {
        return Some(Mistake::new(
            Problem::ProbePort,
            "with init or run --exec, no convene process remains to serve HTTP probes",
            "use exec probes with convene check, as in \
             deploy/examples/init-container-selector.yaml",
        ));
    }
    let IntOrString::Int(port) = port else {
        return None;
    };
    let problem = match agent.convene().probe_port {
        Setting::Is(configured) if i32::from(configured.port) != *port => {
            format!("--probe-port is {}", configured.port)
        }
        Setting::Unset if !agent.has_hidden_variables() => "--probe-port is not set".to_owned(),
        _ => return None,
    };
    Some(Mistake::new(
        Problem::ProbePort,
        &format!("the probe uses port {port}, but {problem}"),
        "use the same port in the probes and in --probe-port",
    ))
}
