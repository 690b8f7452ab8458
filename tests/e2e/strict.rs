//! Tests that every field rendered by `convene inject`, the chart and the kustomizations passes
//! strict validation. Server-side apply, Flux and Helm 4 reject unknown fields, even null ones.

use crate::migration::MANIFEST;
use convene_inject::inject;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use support::command::run;
use support::namespace::TestNamespace;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");

/// Sets of values that together render every template of the chart.
const VALUES: [&str; 3] = [
    "secure=false",
    "backup.enabled=true,client.enabled=true,sync.enabled=true,sync.namespaces=*,monitoring.enabled=true,ingress.enabled=true,ingress.tls=true,ingress.hostname=consul.example,networkPolicy.enabled=true",
    "backup.enabled=true,backup.secret=bucket,client.enabled=true,components={openshift,external,locks,no-kubernetes-api,node-address}",
];

/// The kustomizations to render: a base in `deploy/`, and the components to add to it. Together
/// they include every patch and resource of the components.
const KUSTOMIZATIONS: [(&str, &[&str]); 13] = [
    ("server", &[]),
    (
        "server",
        &[
            "secure",
            "backup",
            "backup-volume",
            "external",
            "locks",
            "one-node",
        ],
    ),
    (
        "server",
        &["no-kubernetes-api", "openshift", "pod-ip", "init-container"],
    ),
    ("server", &["secure", "secure/step-1"]),
    ("server", &["secure", "secure/step-2"]),
    ("client", &[]),
    (
        "client",
        &["tls", "acls", "gossip-encryption", "sync", "node-address"],
    ),
    ("examples/sidecar", &[]),
    ("hashicorp-chart", &[]),
    ("migrate/own-statefulset", &[]),
    ("policies", &[]),
    ("recover", &["consul-for-recovery"]),
    ("sync", &[]),
];

/// Returns the output of `convene inject` for a plain StatefulSet, and for one with topology spread
/// constraints to extend.
fn injected() -> [String; 2] {
    let spread = "      topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway}]\n      containers:";
    [
        MANIFEST.to_owned(),
        MANIFEST.replace("      containers:", spread),
    ]
    .map(|manifest| inject(&manifest, "convene:0.1.0").unwrap().manifest)
}

#[test]
fn rendered_manifests_pass_strict_validation() {
    let mut servers = TestNamespace::new(&[]);
    servers.allow_root();
    // The Pod of `deploy/recover` is admitted only if its ServiceAccount exists.
    servers.kubectl("create serviceaccount consul-server");
    let mut manifests = Vec::from(injected());
    for values in VALUES {
        let mut helm = Command::new("helm");
        helm.args(["template", "consul", DEPLOY, "--set", values]);
        manifests.push(run(helm.args(["--namespace", &servers.namespace])).unwrap());
    }
    for (base, components) in KUSTOMIZATIONS {
        servers.components = components;
        servers.customize(base, servers.components, json!([]));
        manifests
            .push(servers.kubectl(&format!("kustomize {}", servers.directory.path().display())));
    }
    let mut objects = BTreeSet::new();
    for manifest in manifests {
        for object in serde_saphyr::from_multiple::<Value>(&manifest).unwrap() {
            // The test cluster has no Prometheus Operator.
            if !object.is_null() && object["apiVersion"] != "monitoring.coreos.com/v1" {
                objects.insert(object.to_string());
            }
        }
    }
    let file = servers.directory.path().join("all.json");
    std::fs::write(&file, Vec::from_iter(objects).join("\n")).unwrap();
    // `--force-conflicts` is needed because another test may own the cluster-scoped objects.
    servers.kubectl(&format!(
        "apply --server-side --force-conflicts --dry-run=server --validate=strict -f {}",
        file.display()
    ));
}
