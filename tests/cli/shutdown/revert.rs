//! Tests that a server leaves if convene is being removed, and only then.

use super::{NAME, SIBLINGS, TerminatingLeader};
use serde_json::{Value, json};
use support::stateful_set::STATEFUL_SET;

const LEAVES: [&str; 2] = ["ConveneRemoved", "Leave"];
const RESTARTS: [&str; 2] = ["PodDeleted", "Restart"];

/// Returns a Pod or a Pod template.
fn running(image: &str, command: &str) -> Value {
    let command: Vec<_> = command.split(' ').collect();
    json!({"spec": {"containers": [{"name": "consul", "image": image, "command": command}]}})
}

fn plain() -> Value {
    running("hashicorp/consul", "consul agent")
}

fn entrypoint() -> Value {
    running("hashicorp/consul", "/convene/convene run -- consul agent")
}

fn init_container() -> Value {
    let mut pod = plain();
    pod["spec"]["initContainers"] =
        json!([{"name": "convene", "args": ["init", "--", "consul", "agent"]}]);
    pod
}

fn native_sidecar() -> Value {
    let mut pod = running("exporter", "exporter");
    pod["spec"]["containers"][0]["name"] = json!("exporter");
    pod["spec"]["initContainers"] = entrypoint()["spec"]["containers"].take();
    pod["spec"]["initContainers"][0]["restartPolicy"] = json!("Always");
    pod
}

/// Returns a server whose Pod has `convene run`, and whose StatefulSet was just reverted.
fn reverted() -> TerminatingLeader {
    let leader = TerminatingLeader::new(&SIBLINGS, 9);
    let mut pod = entrypoint();
    pod["metadata"] = json!({"labels": {"controller-revision-hash": "old"}});
    leader.kubernetes.apply(&format!("pods/{NAME}"), pod);
    let set = json!({
        "metadata": {"generation": 2},
        "spec": {"template": plain()},
        "status": {"replicas": 3, "observedGeneration": 2, "updateRevision": "new"},
    });
    leader.kubernetes.apply(STATEFUL_SET, set);
    leader
}

#[test]
fn server_leaves_only_if_its_pod_visibly_uses_convene() {
    let never = json!({"metadata": {"annotations": {"convene.dev/leave": "never"}}});
    for (change, expected) in [
        (entrypoint(), LEAVES),
        (init_container(), LEAVES),
        (native_sidecar(), LEAVES),
        (
            running("consul-convene", "docker-entrypoint.sh agent"),
            RESTARTS,
        ),
        (running("renamed", "docker-entrypoint.sh agent"), RESTARTS),
        (never, ["ConveneRemoved", "Restart"]),
        (
            json!({"metadata": {"deletionTimestamp": null}}),
            ["ContainerRestarted", "Stop"],
        ),
    ] {
        let mut leader = reverted();
        leader
            .kubernetes
            .apply(&format!("pods/{NAME}"), change.clone());
        leader.start_hook();
        assert_eq!(leader.cause_and_plan(), expected, "{change}");
    }
}

#[test]
fn server_leaves_only_if_its_next_pod_lacks_convene() {
    let template = |template| json!({"spec": {"template": template}});
    let partition = |at| json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": at}}}});
    let status =
        |generation| json!({"status": {"observedGeneration": generation, "updateRevision": "old"}});
    let labeled = json!({"metadata": {"labels": {"convene.dev/reachable": "true"}}});
    for (change, expected) in [
        (template(entrypoint()), RESTARTS),
        (template(init_container()), RESTARTS),
        (
            template(running("consul-convene", "docker-entrypoint.sh agent")),
            RESTARTS,
        ),
        (template(native_sidecar()), RESTARTS),
        (template(labeled), RESTARTS),
        (template(json!({"spec": null})), RESTARTS),
        (partition(2), LEAVES),
        (partition(3), RESTARTS),
        (status(1), LEAVES),
        (status(2), RESTARTS),
        (json!({"spec": {"replicas": 0}}), ["TornDown", "Stop"]),
    ] {
        let mut leader = reverted();
        leader.kubernetes.apply(STATEFUL_SET, change.clone());
        leader.start_hook();
        assert_eq!(leader.cause_and_plan(), expected, "{change}");
    }
    let mut leader = reverted();
    leader.kubernetes.fail("GET", "statefulsets", 403);
    leader.start_hook();
    assert_eq!(leader.cause_and_plan(), RESTARTS);
}
