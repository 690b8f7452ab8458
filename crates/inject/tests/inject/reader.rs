//! Tests that `doctor` and `rescue` can read how each supported manifest runs convene.

use super::{IMAGE, try_inject};
use convene_inject::Options;
use convene_pod::{Agent, Form, agent_container};
use k8s_openapi::api::core::v1::{ConfigMap, PodSpec};
use serde_json::{Value, from_value, json};
use support::command::repository;
use support::manifests::{stateful_set, without_lists};

const BINARY: &str = "/convene/convene";
const DEFAULT_DIR: Option<&str> = Some("/consul/data");

/// Asserts the binary's path, the probe port and the data directory. Returns the form.
#[track_caller]
fn assert_read(manifest: &str, expected: (&str, Option<u16>, Option<&str>)) -> Form {
    let objects = without_lists(serde_saphyr::from_multiple(manifest).unwrap());
    let set = objects
        .iter()
        .find(|it| it["kind"] == "StatefulSet")
        .unwrap();
    let pod: PodSpec = from_value(set["spec"]["template"]["spec"].clone()).unwrap();
    let config_maps: Vec<ConfigMap> = objects.iter().cloned().flat_map(from_value).collect();
    let agent = Agent::read(&pod, agent_container(&pod, &[]).unwrap(), &config_maps);
    let convene = agent.convene();
    let port = convene.probe_port.get().map(|it| it.port);
    assert_eq!(
        (convene.program(), port, agent.data_dir.as_deref()),
        expected,
        "{manifest}"
    );
    agent.form
}

fn injected(container: &Value, init_container: bool) -> String {
    let options = Options {
        init_container,
        ..Options::default()
    };
    try_inject(&stateful_set(container).to_string(), IMAGE, &options)
        .unwrap()
        .manifest
}

fn variable(name: &str, value: &str) -> Value {
    json!([{"name": name, "value": value}])
}

#[test]
fn reads_each_shape_of_the_output() {
    let agent = "consul agent -server -data-dir=/kv";
    let words = Vec::from_iter(agent.split(' '));
    let script = |prefix: &str| json!({"command": ["sh", "-ec", format!("{prefix} {agent}")]});
    let usual = (BINARY, Some(8510), Some("/kv"));
    for (container, expected) in [
        (
            json!({"args": ["agent", "-server"]}),
            (BINARY, Some(8510), DEFAULT_DIR),
        ),
        (
            json!({"args": ["agent", "-server"], "env": variable("CONSUL_DATA_DIR", "/kv")}),
            usual,
        ),
        (json!({"args": words}), usual),
        (json!({"command": words}), usual),
        (script("exec"), usual),
        (script("exec $TOOLS/convene run --"), usual),
        (
            script("exec /opt/convene run --probe-port $POD_IP:9000 --"),
            ("/opt/convene", Some(9000), Some("/kv")),
        ),
        (
            script("exec /convene/convene run --exec --"),
            (BINARY, None, Some("/kv")),
        ),
        (
            json!({"image": "bitnami/consul:1.21.4"}),
            (BINARY, Some(8510), None),
        ),
        (
            json!({"command": ["/start.sh"], "env": variable("CONVENE_PROBE_PORT", "9000")}),
            (BINARY, Some(9000), None),
        ),
    ] {
        assert_read(&injected(&container, false), expected);
    }
    let with_init = injected(&json!({"args": ["agent", "-server"]}), true);
    assert_read(&with_init, (BINARY, None, DEFAULT_DIR));
}

#[test]
fn reads_the_examples_the_chart_and_the_combined_image() {
    let read = |file| std::fs::read_to_string(repository().join("deploy").join(file)).unwrap();
    let config = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "consul-server-config"},
        "data": {"server.hcl": read("server/server.hcl")},
    });
    for (manifest, port) in [
        (read("examples/entrypoint-dns.yaml"), Some(8510)),
        (read("examples/init-container-selector.yaml"), None),
        // This file is generated from the chart.
        (
            format!("{}---\n{config}", read("server/statefulset.yaml")),
            Some(8510),
        ),
    ] {
        assert_read(&manifest, (BINARY, port, DEFAULT_DIR));
    }
    let combined = json!({"image": "consul-convene:1.22.6", "args": ["agent", "-data-dir=/kv"]});
    assert_read(
        &stateful_set(&combined).to_string(),
        ("convene", None, Some("/kv")),
    );
}

#[test]
fn exec_variable_has_the_spellings_of_the_command_line() {
    for (value, form, port) in [
        ("yes", Form::Exec, None),
        ("ON", Form::Exec, None),
        ("false", Form::Run, Some(8510)),
    ] {
        let container = json!({
            "command": [BINARY, "run", "--", "agent", "-server"],
            "env": variable("CONVENE_EXEC", value),
        });
        assert_eq!(
            assert_read(&injected(&container, false), (BINARY, port, DEFAULT_DIR)),
            form
        );
    }
}
