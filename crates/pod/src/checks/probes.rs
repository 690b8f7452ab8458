//! Checks the probes of the agent's container.

use super::{Mistake, Problem};
use crate::agent::{Agent, Form, Setting};
use crate::probes::ProbeKind;
use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// Finds a liveness probe that needs a leader. A single server elects itself, so it passes.
pub fn liveness_probe(container: &Container, servers: usize) -> Option<Mistake> {
    (servers > 1 && ProbeKind::of(container.liveness_probe.as_ref()).needs_leader()).then(|| {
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
    [&container.liveness_probe, &container.readiness_probe]
        .into_iter()
        .flatten()
        .filter(|probe| ProbeKind::of(Some(probe)).is_convenes())
        .find_map(|probe| Some(&probe.http_get.as_ref()?.port))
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
