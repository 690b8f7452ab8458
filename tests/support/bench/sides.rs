//! The setups that the benches compare.

use super::choose;
use crate::namespace::TestNamespace;
use serde_json::{Value, json};
use std::time::Duration;

pub struct Side {
    pub name: &'static str,
    /// A manifest or kustomization, relative to the repository root.
    resource: &'static str,
    components: &'static [&'static str],
    /// Whether the manifest goes through `convene inject`.
    is_injected: bool,
}

const ENTRYPOINT: &str = "deploy/examples/entrypoint-dns.yaml";
const INIT_CONTAINER: &str = "deploy/examples/init-container-selector.yaml";

const SIDES: [Side; 11] = [
    Side::of_deploy("convene", &[]),
    Side::of_deploy("fast-failover", &["fast-failover"]),
    Side::of_deploy("init-container", &["init-container"]),
    Side::of_deploy("locks", &["locks"]),
    Side::of("entrypoint-dns", ENTRYPOINT),
    Side::of("init-container-selector", INIT_CONTAINER),
    Side::injected("entrypoint-injected", ENTRYPOINT),
    Side::injected("init-container-injected", INIT_CONTAINER),
    Side::of("plain-services", "benches/plain-services.yaml"),
    Side::of("chart-shaped", "benches/chart-shaped.yaml"),
    Side::of("chart-shaped-fast", "benches/chart-shaped-fast"),
];

/// Returns the named setups, narrowed down by `CONVENE_BENCH_SIDES` if it is set.
pub fn chosen(names: &[&'static str]) -> Vec<&'static Side> {
    let names = choose("CONVENE_BENCH_SIDES", names);
    names.into_iter().map(named).collect()
}

/// Returns the setup with this name.
pub fn named(name: &str) -> &'static Side {
    let side = SIDES.iter().find(|side| side.name == name);
    let names = SIDES.map(|side| side.name).join(", ");
    side.unwrap_or_else(|| panic!("the setup {name:?} is not one of {names}"))
}

impl Side {
    const fn of(name: &'static str, resource: &'static str) -> Self {
        Self {
            name,
            resource,
            components: &[],
            is_injected: false,
        }
    }

    const fn injected(name: &'static str, resource: &'static str) -> Self {
        Self {
            is_injected: true,
            ..Self::of(name, resource)
        }
    }

    const fn of_deploy(name: &'static str, components: &'static [&'static str]) -> Self {
        Self {
            components,
            ..Self::of(name, "deploy/server")
        }
    }

    /// Whether the setup runs convene with permission to read the StatefulSet.
    pub fn reads_stateful_set(&self) -> bool {
        self.resource == "deploy/server" || self.is_injected
    }

    /// Whether `convene run` supervises the agents.
    pub fn has_convene_run(&self) -> bool {
        self.resource.starts_with("deploy/") && !self.name.starts_with("init-container")
    }

    /// Creates an empty namespace for this setup.
    pub fn servers(&self) -> TestNamespace {
        let mut servers = TestNamespace::new(&[]);
        servers.allow_root();
        servers.poll = Duration::from_millis(200);
        if self.resource.starts_with("deploy/examples/") {
            servers.name = "consul".to_owned();
        }
        servers
    }

    /// Renders the setup's manifests. `changes` is a JSON patch for the StatefulSet.
    pub fn manifest(&self, servers: &TestNamespace, changes: &[Value]) -> String {
        let patch = json!({"target": {"kind": "StatefulSet"}, "patch": json!(changes).to_string()});
        let patches = Vec::from_iter((!changes.is_empty()).then_some(patch));
        let manifest = servers.render(self.resource, self.components, json!(patches));
        if !self.is_injected {
            return manifest;
        }
        servers.write("example.yaml", &manifest);
        servers.sh("convene inject example.yaml")
    }
}
