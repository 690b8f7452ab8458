//! Tests the alerts of `deploy/components/monitoring` with `promtool`.

use serde_json::Value;
use std::path::Path;
use std::process::Command;
use support::deadline::BoundedOutput;

/// Reads the PrometheusRule with the alerts. Its `spec` has the format of a Prometheus rule file.
fn alerts() -> Value {
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/components/monitoring/alerts.yaml");
    serde_saphyr::from_str(&std::fs::read_to_string(file).unwrap()).unwrap()
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_when_it_should() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(
        directory.path().join("rules.json"),
        alerts()["spec"].to_string(),
    )
    .unwrap();
    let cases = directory.path().join("alerts.yaml");
    std::fs::write(&cases, include_str!("alerts.yaml")).unwrap();
    let output = Command::new("promtool")
        .args(["test", "rules"])
        .arg(cases)
        .bounded_output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}

#[test]
fn each_alert_links_to_its_runbook() {
    let page = include_str!("../../docs/monitoring.md");
    let alerts = alerts();
    let rules = alerts["spec"]["groups"][0]["rules"].as_array().unwrap();
    assert!(!rules.is_empty());
    for rule in rules {
        let name = rule["alert"].as_str().unwrap();
        assert_eq!(
            rule["annotations"]["runbook"],
            format!("docs/monitoring.md#{}", name.to_lowercase())
        );
        let mut summary = rule["labels"]["severity"].as_str().unwrap().to_owned();
        summary[..1].make_ascii_uppercase();
        if let Some(time) = rule["for"].as_str() {
            summary += &format!(", after {}", time.replace('m', " min"));
        }
        let section = format!("\n### {name}\n\n{summary}. ");
        assert!(
            page.contains(&section),
            "docs/monitoring.md lacks {section}"
        );
    }
}
