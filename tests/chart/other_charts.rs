//! Tests that the chart does not silently ignore values meant for HashiCorp's or Bitnami's chart.

use super::{DEPLOY, copy_with_notes, render_notes, template};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// Foreign values that only cause a warning in an upgrade, and their equivalents in this chart.
const ACCEPTED: [(&str, &str); 7] = [
    ("global.datacenter=prod", "extraConfig.datacenter"),
    ("global.gossipEncryption.autoGenerate=true", "secure"),
    ("global.tls.enabled=false", "secure"),
    ("global.image=consul:1.21.0", "image.tag"),
    ("global.logJSON=true", "extraConfig.log_json"),
    ("global.storageClass=fast", "persistence.storageClass"),
    ("image.repository=bitnami/consul", "hashicorp/consul"),
];

/// Returns a chart that has convene's chart as a subchart.
fn parent() -> TempDir {
    let parent = tempfile::tempdir().unwrap();
    let chart = "{apiVersion: v2, name: parent, version: 1.0.0}";
    fs::write(parent.path().join("Chart.yaml"), chart).unwrap();
    fs::create_dir(parent.path().join("charts")).unwrap();
    copy_with_notes(&parent.path().join("charts/convene"));
    parent
}

/// Returns the notes of a first install.
fn notes(chart: &Path, values: &str) -> String {
    render_notes(chart, &["--set", values]).unwrap()
}

#[test]
#[ignore = "needs helm"]
fn first_install_is_rejected_with_the_equivalent_value() {
    let never_accepted = [
        ("server.replicas=5", "replicaCount"),
        ("syncCatalog.enabled=true", "sync.enabled"),
        ("ui.service.type=NodePort", "chart: service"),
        ("ui.ingress.enabled=true", "chart: ingress"),
        ("client.grpc=true", "chart: none"),
        ("ingressGateways.enabled=false", "chart: none"),
    ];
    for (value, equivalent) in ACCEPTED.into_iter().chain(never_accepted) {
        let refused = template(DEPLOY, &["--set", value]).expect_err(value);
        assert!(refused.contains(equivalent), "{value}: {refused}");
    }
    for (value, _) in never_accepted {
        template(DEPLOY, &["--is-upgrade", "--set", value]).expect_err(value);
    }
}

/// The schema admits these keys only so that the templates can translate them.
#[test]
#[ignore = "needs helm"]
fn every_foreign_key_in_the_schema_is_translated_and_typos_are_not() {
    let schema = include_str!("../../deploy/values.schema.json");
    let schema: serde_json::Value = serde_json::from_str(schema).unwrap();
    let mut keys = Vec::new();
    for part in ["ui", "client"] {
        let properties = schema["properties"][part]["properties"]
            .as_object()
            .unwrap();
        let foreign = properties
            .iter()
            .filter(|(_, it)| it.as_object().unwrap().is_empty());
        keys.extend(foreign.map(|(key, _)| format!("{part}.{key}")));
    }
    let values: Vec<_> = keys.iter().map(|key| format!("{key}=a")).collect();
    let refused = template(DEPLOY, &["--set", &values.join(",")]).unwrap_err();
    for key in &keys {
        assert!(refused.contains(&format!("  {key}: ")), "{key}: {refused}");
    }
    for typo in [
        "ui.servce.type=a",
        "client.grcp=true",
        "ingressGateway.enabled=true",
    ] {
        let refused = template(DEPLOY, &["--set", typo]).expect_err(typo);
        assert!(refused.contains("schema"), "{typo}: {refused}");
    }
}

#[test]
#[ignore = "needs helm"]
fn upgrade_renders_the_same_objects() {
    let values = ACCEPTED.map(|(value, _)| value).join(",");
    let upgrade = |values: &str| template(DEPLOY, &["--is-upgrade", "--set", values]).unwrap();
    assert_eq!(upgrade(&values), upgrade("image.repository=bitnami/consul"));
}

#[test]
#[ignore = "needs helm"]
fn notes_list_the_ignored_values() {
    let parent = parent();
    let chart = parent.path().join("charts/convene");
    let harmless = "global.name=consul,global.datacenter=dc1,global.logJSON=false,global.team=a";
    let top = notes(&chart, harmless);
    assert!(top.contains("global.name") && top.contains("global.team"));
    assert!(!notes(&chart, "global.imageRegistry=a").contains("global."));

    // `global.team` may be meant for another chart.
    let values = "global.datacenter=prod,global.team=a";
    let subchart = notes(parent.path(), values);
    assert!(subchart.contains("extraConfig.datacenter") && !subchart.contains("global.team"));
}
