//! Tests that none of our own servers appears to have a seed script, which would cost them the read
//! limit.

use super::{COMPARED_VALUES, DEPLOY, EVERYTHING, template};
use convene_pod::scripts::container_with_seed_script;
use convene_pod::{Agent, Form, agent_container};
use k8s_openapi::api::core::v1::{ConfigMap, PodSpec};
use serde_json::{Value, from_value};
use support::command::repository;

#[track_caller]
fn assert_no_seed_script(manifest: &str, source: &str) {
    let objects = serde_saphyr::from_multiple::<Value>(manifest).unwrap();
    let config_maps: Vec<ConfigMap> = objects.iter().cloned().flat_map(from_value).collect();
    let set = objects.iter().find(|it| it["kind"] == "StatefulSet");
    let pod: PodSpec = from_value(set.unwrap()["spec"]["template"]["spec"].clone()).unwrap();
    let agent = Agent::read(&pod, agent_container(&pod, &[]).unwrap(), &config_maps);
    assert_eq!(
        container_with_seed_script(&agent, Form::Run),
        None,
        "{source}"
    );
}

#[test]
#[ignore = "needs helm"]
fn chart_has_no_seed_script() {
    for values in COMPARED_VALUES.into_iter().chain([EVERYTHING]) {
        let manifest = template(DEPLOY, &["--set=client.enabled=true", "--set", values]);
        assert_no_seed_script(&manifest.unwrap(), values);
    }
}

#[test]
fn manifests_have_no_seed_script() {
    for file in [
        "deploy/server/statefulset.yaml",
        "deploy/examples/entrypoint-dns.yaml",
        "deploy/examples/init-container-selector.yaml",
        "tests/e2e/hashicorp_chart.yaml",
    ] {
        let manifest = std::fs::read_to_string(repository().join(file)).unwrap();
        assert_no_seed_script(&manifest, file);
    }
}
