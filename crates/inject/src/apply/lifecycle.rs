//! Configures the probes and the preStop hook of the agent's container, depending on how the Pod
//! runs convene (its [`Form`]).

use super::liveness;
use crate::plan::Plan;
use crate::read::placement::PROBE_PORT_VAR;
use crate::values::{add_if_missing, command_line, items_mut, object_at, remove};
use convene_pod::{Form, ProbeKind, probes};
use serde_json::{Map, Value, json};

/// `convene doctor` and Prometheus look the port up by this name.
const PORT_NAME: &str = "convene";

pub(super) fn configure(plan: &Plan, container: &mut Value) {
    if let Some(port) = plan.probe_port {
        declare_probe_port(container, port);
    }
    // If the agent fails, `kubectl describe pod` then shows the tail of its log.
    container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
    match plan.probe_port {
        Some(port) => use_http_probes(container, port),
        None => use_exec_probes(container, plan.form, &plan.binary.path),
    }
    // Remove any startup probe, which would kill `convene run` while it waits for its peers.
    if plan.form != Form::Init {
        remove(container, "startupProbe");
    }
    // Only convene may decide whether a server leaves the cluster, so any preStop hook other than
    // convene's is removed or replaced. As the entrypoint, convene needs no hook.
    if !plan.form.exits_before_agent() {
        if let Some(lifecycle) = container.get_mut("lifecycle") {
            remove(lifecycle, "preStop");
        }
        if container["lifecycle"].as_object().is_none_or(Map::is_empty) {
            remove(container, "lifecycle");
        }
    } else if !plan.keeps_hook {
        object_at(container, &["lifecycle"])["preStop"] =
            json!({"exec": {"command": [plan.binary.path, "leave"]}});
    }
}

fn use_exec_probes(container: &mut Value, form: Form, binary: &str) {
    // Replace any other readiness probe, because `check ready` also releases the restart lock.
    let readiness = command_line(&container["readinessProbe"]["exec"]);
    if ProbeKind::of_command(&readiness) != ProbeKind::Ready {
        container["readinessProbe"] = probes::exec_readiness(binary);
    }
    // In the init form, keep the liveness probe: it starts only after `convene init` has
    // finished waiting for the peers.
    if form != Form::Init
        && let Some(probe) = container.get_mut("livenessProbe")
    {
        liveness::use_exec(probe, binary);
    }
}

fn declare_probe_port(container: &mut Value, port: u16) {
    add_if_missing(
        container,
        "env",
        json!({"name": PROBE_PORT_VAR, "value": port.to_string()}),
    );
    let existing = items_mut(container, "ports").find(|entry| entry["containerPort"] == port);
    match existing {
        // Keep an existing name, since other objects may refer to the port by it.
        Some(entry) if !entry["name"].is_null() => {}
        Some(entry) => entry["name"] = json!(PORT_NAME),
        None => add_if_missing(
            container,
            "ports",
            json!({"name": PORT_NAME, "containerPort": port}),
        ),
    }
}

fn use_http_probes(container: &mut Value, port: u16) {
    if container["readinessProbe"]["httpGet"]["port"] != port {
        container["readinessProbe"] = probes::http_readiness(port);
    }
    if let Some(probe) = container.get_mut("livenessProbe") {
        liveness::use_http(probe, port);
    }
}
