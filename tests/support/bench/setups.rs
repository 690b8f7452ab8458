//! The setups that the benches compare.

use super::env_subset;
use crate::namespace::TestNamespace;
use serde_json::{Value, json};
use std::time::Duration;

/// One way to deploy the Consul servers, with or without convene.
pub struct BenchSetup {
    pub name: &'static str,
    /// A manifest or kustomization, relative to the repository root.
    resource: &'static str,
    /// Directories in `deploy/components`.
    components: &'static [&'static str],
    /// The flags of `convene inject`, if the manifest goes through it.
    inject_flags: Option<&'static str>,
}

const ENTRYPOINT: &str = "deploy/examples/entrypoint-dns.yaml";
const INIT_CONTAINER: &str = "deploy/examples/init-container-selector.yaml";
const CHART_SHAPED_FAST: &str = "benches/chart-shaped-fast";
const OWN_STATEFUL_SET: &str = "benches/own-statefulset.yaml";

const SETUPS: [BenchSetup; 14] = [
    BenchSetup::from_deploy_server("convene", &[]),
    BenchSetup::from_deploy_server("fast-failover", &["fast-failover"]),
    BenchSetup::from_deploy_server("init-container", &["init-container"]),
    BenchSetup::from_deploy_server("locks", &["locks"]),
    BenchSetup::from_manifest("entrypoint-dns", ENTRYPOINT),
    BenchSetup::from_manifest("init-container-selector", INIT_CONTAINER),
    BenchSetup::injected("entrypoint-injected", ENTRYPOINT, ""),
    BenchSetup::injected(
        "init-container-injected",
        INIT_CONTAINER,
        "--pod-services=true",
    ),
    BenchSetup::injected("injected-failover", OWN_STATEFUL_SET, "--fast-failover"),
    BenchSetup::from_manifest("plain-services", "benches/plain-services.yaml"),
    BenchSetup::from_manifest("chart-shaped", "benches/chart-shaped.yaml"),
    BenchSetup::from_manifest("chart-shaped-fast", CHART_SHAPED_FAST),
    BenchSetup::injected("pod-ips", CHART_SHAPED_FAST, "--pod-services=false"),
    BenchSetup::injected("pod-services", CHART_SHAPED_FAST, "--pod-services=true"),
];

/// Returns the named setups, narrowed down by `CONVENE_BENCH_SIDES` if it is set.
pub fn selected(names: &[&'static str]) -> Vec<&'static BenchSetup> {
    let names = env_subset("CONVENE_BENCH_SIDES", names);
    names.into_iter().map(named).collect()
}

/// Returns the setup with this name.
pub fn named(name: &str) -> &'static BenchSetup {
    let setup = SETUPS.iter().find(|setup| setup.name == name);
    let names = SETUPS.map(|setup| setup.name).join(", ");
    setup.unwrap_or_else(|| panic!("the setup {name:?} is not one of {names}"))
}

impl BenchSetup {
    const fn from_manifest(name: &'static str, resource: &'static str) -> Self {
        Self {
            name,
            resource,
            components: &[],
            inject_flags: None,
        }
    }

    const fn injected(name: &'static str, resource: &'static str, flags: &'static str) -> Self {
        Self {
            inject_flags: Some(flags),
            ..Self::from_manifest(name, resource)
        }
    }

    const fn from_deploy_server(name: &'static str, components: &'static [&'static str]) -> Self {
        Self {
            components,
            ..Self::from_manifest(name, "deploy/server")
        }
    }

    /// Whether the setup runs convene with permission to read the StatefulSet.
    pub fn reads_stateful_set(&self) -> bool {
        self.resource == "deploy/server" || self.inject_flags.is_some()
    }

    pub fn has_convene(&self) -> bool {
        self.resource.starts_with("deploy/") || self.inject_flags.is_some()
    }

    /// Whether `convene run` supervises the agents.
    pub fn has_convene_run(&self) -> bool {
        self.has_convene() && !self.name.starts_with("init-container")
    }

    /// Creates an empty namespace for this setup.
    pub fn create_namespace(&self) -> TestNamespace {
        let mut servers = TestNamespace::new(&[]);
        servers.allow_root();
        servers.poll_interval = Duration::from_millis(200);
        if self.resource.starts_with("deploy/examples/") {
            servers.stateful_set = "consul".to_owned();
        }
        servers
    }

    /// Renders the setup's manifests. `changes` is a JSON patch for the StatefulSet.
    pub fn manifest(&self, servers: &TestNamespace, changes: &[Value]) -> String {
        let patch = json!({"target": {"kind": "StatefulSet"}, "patch": json!(changes).to_string()});
        let patches = Vec::from_iter((!changes.is_empty()).then_some(patch));
        let manifest = servers.render(self.resource, self.components, json!(patches));
        let Some(flags) = self.inject_flags else {
            return manifest;
        };
        servers.write_file("example.yaml", &manifest);
        servers.sh(&format!("convene inject {flags} example.yaml"))
    }
}
