//! The setups that the benches compare.

use super::servers::{Manifest, SELECTOR, Servers};
use super::volumes::Volumes;
use super::{Result, choose};
use serde_json::{Value, json};

pub struct Side {
    pub name: &'static str,
    /// Whether convene runs, and may read the StatefulSet.
    pub reads_stateful_set: bool,
    manifest: Manifest,
    stateful_set: &'static str,
}

const SIDES: [Side; 8] = [
    Side::of_deploy("convene", &[]),
    Side::of_deploy("fast-failover", &["fast-failover"]),
    Side::of_deploy("init-container", &["init-container"]),
    Side::of_deploy("locks", &["locks"]),
    Side::of(
        "entrypoint-dns",
        "deploy/examples/entrypoint-dns.yaml",
        "consul",
    ),
    Side::of(
        "init-container-selector",
        "deploy/examples/init-container-selector.yaml",
        "consul",
    ),
    Side::of("chart-shaped", "benches/chart-shaped.yaml", "consul-server"),
    Side::of(
        "chart-shaped-fast",
        "benches/chart-shaped-fast",
        "consul-server",
    ),
];

/// Returns the setups with these names, or those of them that `CONVENE_BENCH_SIDES` selects.
pub fn chosen(names: &[&'static str]) -> Result<Vec<&'static Side>> {
    let names = choose("CONVENE_BENCH_SIDES", names)?;
    let sides = SIDES.iter().filter(|side| names.contains(&side.name));
    Ok(sides.collect())
}

/// Returns the setup with this name.
pub fn named(name: &str) -> Result<&'static Side> {
    let side = SIDES.iter().find(|side| side.name == name);
    let names = SIDES.map(|side| side.name).join(", ");
    side.ok_or_else(|| format!("the setup {name:?} is none of {names}").into())
}

impl Side {
    const fn of(name: &'static str, resource: &'static str, stateful_set: &'static str) -> Self {
        let manifest = Manifest {
            resource,
            components: &[],
        };
        Self {
            name,
            reads_stateful_set: false,
            manifest,
            stateful_set,
        }
    }

    const fn of_deploy(name: &'static str, components: &'static [&'static str]) -> Self {
        let mut side = Self::of(name, "deploy/server", "consul-server");
        side.manifest.components = components;
        side.reads_stateful_set = true;
        side
    }

    /// Creates an empty namespace for this setup, whose servers may be more than the nodes, and can
    /// be paused. Their disks can hang and fill. With `node`, all run there, even if it is cordoned.
    pub async fn servers_for_chaos(&self, namespace: &str, node: Option<usize>) -> Result<Servers> {
        let term = json!({
            "topologyKey": "kubernetes.io/hostname",
            "labelSelector": {"matchLabels": {"app.kubernetes.io/component": "server"}},
        });
        let set = |field: &str, value| json!({"op": "add", "path": format!("/spec/template/spec/{field}"), "value": value});
        let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": [
            {"weight": 100, "podAffinityTerm": term},
        ]});
        let mut changes = vec![
            set("affinity/podAntiAffinity", preferred),
            set("shareProcessNamespace", json!(true)),
        ];
        if self.has_convene_run() {
            // A few writes fill one of these files of the log.
            let small = "-hcl=raft_logstore { wal { segment_size_mb = 1 } }";
            changes.push(set("containers/0/args/-", json!(small)));
        }
        if let Some(node) = node {
            let selector = json!({"kubernetes.io/hostname": format!("node{node}")});
            let cordon = json!({"key": "node.kubernetes.io/unschedulable", "operator": "Exists"});
            changes.extend([
                set("nodeSelector", selector),
                set("tolerations", json!([cordon])),
            ]);
        }
        self.servers_with_disks(namespace, changes).await
    }

    /// Creates an empty namespace for this setup, whose disks can hang and fill. `changes` is a JSON
    /// patch for the StatefulSet.
    pub async fn servers_with_disks(
        &self,
        namespace: &str,
        mut changes: Vec<Value>,
    ) -> Result<Servers> {
        changes.push(Volumes::patch(namespace));
        let patch = json!({"target": {"kind": "StatefulSet"}, "patch": json!(changes).to_string()});
        let manifest = self.manifest.render_with(namespace, &[patch]).await?;
        let mut servers = Servers::of(namespace, self.stateful_set, SELECTOR, manifest).await?;
        servers.volumes = Some(Volumes::new(namespace).await?);
        Ok(servers)
    }

    /// Whether `convene run` supervises the agents.
    pub fn has_convene_run(&self) -> bool {
        !self.name.starts_with("init-container") && !self.name.starts_with("chart-shaped")
    }

    /// Creates an empty namespace for this setup. `number` tells several of them apart.
    pub async fn servers(&self, number: usize) -> Result<Servers> {
        let namespace = format!("bench-{}-{number}", self.name);
        let manifest = self.manifest.render(&namespace).await?;
        Servers::of(&namespace, self.stateful_set, SELECTOR, manifest).await
    }
}
