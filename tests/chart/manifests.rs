//! Tests that kustomize can build every directory of `deploy/`, with each pair of its components
//! and with all of them.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use support::command::run;
use support::kustomize::relative;
use support::manifests::check_grace_period;
use support::markdown::Markdown;

/// The components for `deploy/server`.
const SERVER_COMPONENTS: [&str; 15] = [
    "backup",
    "backup-volume",
    "secure",
    "tls",
    "acls",
    "gossip-encryption",
    "no-kubernetes-api",
    "pod-ip",
    "monitoring",
    "one-node",
    "openshift",
    "external",
    "locks",
    "fast-failover",
    "refuse-reads",
];

/// The components that `secure` contains.
const IN_SECURE: [&str; 3] = ["tls", "acls", "gossip-encryption"];

#[test]
#[ignore = "needs kubectl"]
fn kustomize_builds_every_directory_with_its_components() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let write = |base: &str, kustomization: serde_json::Value| {
        let base = directory.path().join(base);
        std::fs::create_dir_all(&base).unwrap();
        std::fs::write(base.join("kustomization.yaml"), kustomization.to_string()).unwrap();
    };
    let deploy = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");
    let found = run(Command::new("find")
        .args(["-name", "kustomization.yaml", "-printf", "%P\n"])
        .current_dir(deploy))
    .unwrap();
    let bases: Vec<&str> = found
        .lines()
        .filter(|file| !file.starts_with("components/"))
        .collect();
    let mut names = Vec::new();
    for base in bases
        .iter()
        .filter_map(|file| file.strip_suffix("/kustomization.yaml"))
    {
        let components = match base {
            "server" => &SERVER_COMPONENTS[..],
            "sync" => &["openshift"],
            "recover" => &["consul-for-recovery", "openshift"],
            "client" => &[
                "tls",
                "acls",
                "gossip-encryption",
                "sync",
                "openshift",
                "node-address",
            ],
            _ => &[],
        };
        // Each bit of `combination` selects one component.
        let all = (1_u32 << components.len()) - 1;
        for combination in (0..=all).filter(|chosen| chosen.count_ones() <= 2 || *chosen == all) {
            let name = format!("{}-{combination}", base.replace('/', "-"));
            let deploy = relative(&directory.path().join(&name), "deploy");
            let chosen = components
                .iter()
                .enumerate()
                .filter(|(number, _)| combination >> number & 1 == 1);
            let mut chosen: Vec<&str> = chosen.map(|(_, component)| *component).collect();
            if chosen.contains(&"secure") {
                chosen.retain(|component| !IN_SECURE.contains(component));
            }
            let chosen: Vec<String> = chosen
                .iter()
                .map(|component| format!("{deploy}/components/{component}"))
                .collect();
            let resources = [format!("{deploy}/{base}")];
            write(
                &name,
                json!({"namePrefix": format!("{name}-"), "resources": resources, "components": chosen}),
            );
            names.push(name);
        }
    }
    // Build in batches of 16. One call per kustomization is slow, and so is a single call for all,
    // because kustomize compares every pair of objects.
    let built = names.chunks(16).map(|names| {
        write("", json!({"resources": names}));
        run(Command::new("kubectl")
            .arg("kustomize")
            .arg(directory.path()))
        .unwrap()
    });
    let built = built.collect::<Vec<_>>().join("---\n");
    assert_eq!(built.matches("\nkind: DaemonSet").count(), 25);
    // `convene secrets` starts no agent, so it needs no grace period.
    let pods = built.split("\n---\n").filter(|object| {
        object.contains("- /convene/convene\n") && !object.contains("- secrets\n")
    });
    for object in pods {
        let object: Value = serde_saphyr::from_str(object).unwrap();
        check_grace_period(&object["spec"]["template"]);
    }
    // An untagged image means `latest`, which is never built.
    let images = built
        .lines()
        .filter_map(|line| line.trim_start_matches([' ', '-']).strip_prefix("image: "));
    let untagged: BTreeSet<&str> = images.filter(|image| !image.contains(':')).collect();
    assert_eq!(untagged, BTreeSet::new());
}

/// Builds a directory of `deploy/` with these components.
fn build(base: &str, components: &[&str]) -> String {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let deploy = relative(directory.path(), "deploy");
    let components: Vec<String> = components
        .iter()
        .map(|component| format!("{deploy}/components/{component}"))
        .collect();
    let kustomization =
        json!({"resources": [format!("{deploy}/{base}")], "components": components});
    std::fs::write(
        directory.path().join("kustomization.yaml"),
        kustomization.to_string(),
    )
    .unwrap();
    run(Command::new("kubectl")
        .arg("kustomize")
        .arg(directory.path()))
    .unwrap()
}

#[test]
#[ignore = "needs kubectl"]
fn openshift_component_removes_fixed_user_and_group_ids() {
    for base in ["server", "client", "sync", "recover"] {
        let built = build(base, &["openshift"]);
        let fixed: Vec<&str> = built
            .lines()
            .filter(|line| {
                ["runAsUser:", "runAsGroup:", "fsGroup:"]
                    .iter()
                    .any(|key| line.contains(key))
            })
            .collect();
        assert!(fixed.is_empty(), "{base}: {fixed:?}");
    }
}

#[test]
#[ignore = "needs kubectl"]
fn pod_monitor_has_the_ca_only_with_tls_in_any_order_of_components() {
    let with_ca = json!({"serverName": "localhost", "ca": {"configMap": {"name": "consul-ca", "key": "ca.pem"}}});
    for (components, expected) in [
        (&["monitoring"][..], &json!({"serverName": "localhost"})),
        (&["monitoring", "secure"], &with_ca),
        (&["secure", "monitoring"], &with_ca),
        (&["secure", "secure/step-1", "monitoring"], &with_ca),
    ] {
        let objects: Vec<Value> =
            serde_saphyr::from_multiple(&build("server", components)).unwrap();
        let monitor = objects
            .iter()
            .find(|it| it["kind"] == "PodMonitor")
            .unwrap();
        let tls = &monitor["spec"]["podMetricsEndpoints"][1]["tlsConfig"];
        assert_eq!(tls, expected, "{components:?}");
        assert!(monitor["metadata"]["annotations"].is_null());
    }
}

/// A ResourceQuota can require CPU and memory requests on every container, including init
/// containers.
#[test]
#[ignore = "needs kubectl"]
fn every_container_requests_cpu_and_memory() {
    for (base, components) in [
        ("server", &["secure", "backup"][..]),
        ("client", &["sync"]),
        ("sync", &[]),
        ("recover", &[]),
    ] {
        let built = build(base, components);
        let objects: Vec<Value> = serde_saphyr::from_multiple(&built).unwrap();
        let pods = objects.iter().filter_map(|object| {
            let paths = [
                "/spec/jobTemplate/spec/template/spec",
                "/spec/template/spec",
                "/spec",
            ];
            let mut specs = paths.iter().filter_map(|path| object.pointer(path));
            specs.find(|spec| spec["containers"].is_array())
        });
        let mut count = 0;
        for pod in pods {
            let containers = ["initContainers", "containers"].map(|list| pod[list].as_array());
            for container in containers.into_iter().flatten().flatten() {
                let requests = &container["resources"]["requests"];
                assert!(
                    requests["cpu"].is_string() && requests["memory"].is_string(),
                    "{base}: {container:#}"
                );
                count += 1;
            }
        }
        assert!(count > 0, "{base}");
    }
}

/// Two Consul clusters can run in two namespaces of one Kubernetes cluster. The second must rename
/// the cluster-scoped objects, using the patches in docs/applications.md.
#[test]
#[ignore = "needs kubectl"]
fn two_installations_share_no_object() {
    let page = Markdown::parse(include_str!("../../docs/applications.md"));
    let patches = page
        .blocks_with_language("yaml")
        .map(|block| &block.code)
        .find(|block| block.contains("ClusterRoleBinding") && block.contains("patches:"))
        .expect("docs/applications.md has the patches");
    let objects = |namespace: &str, more: &str| {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let deploy = relative(directory.path(), "deploy");
        let kustomization = format!(
            "namespace: {namespace}\nresources: [{deploy}/server, {deploy}/client]\ncomponents: [{deploy}/components/secure, {deploy}/components/sync]\n{}",
            more.replace("NAMESPACE", namespace)
        );
        std::fs::write(directory.path().join("kustomization.yaml"), kustomization).unwrap();
        let built = run(Command::new("kubectl")
            .arg("kustomize")
            .arg(directory.path()))
        .unwrap();
        let objects: Vec<Value> = serde_saphyr::from_multiple(&built).unwrap();
        for binding in objects
            .iter()
            .filter(|object| object["kind"] == "ClusterRoleBinding")
        {
            assert_eq!(binding["subjects"][0]["namespace"], namespace);
            let role = &binding["roleRef"]["name"];
            assert!(
                objects
                    .iter()
                    .any(|object| object["kind"] == "ClusterRole"
                        && object["metadata"]["name"] == *role),
                "{role}"
            );
        }
        let identity = |object: &Value| {
            let metadata = &object["metadata"];
            [&object["kind"], &metadata["namespace"], &metadata["name"]].map(Value::to_string)
        };
        objects.iter().map(identity).collect::<BTreeSet<_>>()
    };
    let first = objects("first", "");
    let second = objects("second", patches);
    let shared: Vec<_> = first.intersection(&second).collect();
    assert!(shared.is_empty(), "{shared:?}");
}
