//! `make chaos SECONDS=600`: disturbs servers on Kubernetes at random, while clients write.
//!
//! After each disturbance, all servers must be Ready and vote again within a time limit. The
//! cluster must be the same as before, with every acknowledged write. Otherwise this program saves the
//! servers' logs, keeps the namespace, and ends with exit code 1.
//!
//! `CONVENE_CHAOS_SEED` repeats the disturbances of an earlier run. `CONVENE_CHAOS_ONLY` selects
//! some kinds, such as `delete,kill,wipe`.

#![allow(clippy::indexing_slicing, reason = "as in tests")]

#[allow(dead_code, reason = "the benches use the rest")]
#[path = "../../benches/support/mod.rs"]
mod support;

use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use support::clients::Clients;
use support::servers::{Manifest, Servers};
use support::{Result, choose, cluster, cut, exit_code, let_die, setting};
use tokio::time::sleep;

/// The time limit until all servers are Ready and vote again. It is long, since kubelet waits
/// longer before each further restart of a container.
const LIMIT: Duration = Duration::from_secs(240);
/// How long a node, a connection or the API server stays away.
const AWAY: Duration = Duration::from_secs(15);
const SERVERS: usize = 3;
/// The number of servers after a scale-up. Some nodes then run two servers.
const MORE_SERVERS: usize = 5;
const ALL: [usize; SERVERS] = [0, 1, 2];

const KINDS: [&str; 9] = [
    "delete",
    "kill",
    "restart",
    "wipe",
    "scale",
    "cut",
    "kill-node",
    "dead-node",
    "stop-api",
];

/// What happens to the servers.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Disturbance {
    /// Pods are deleted.
    Delete(Vec<usize>),
    /// Pods are deleted without a grace period.
    Kill(Vec<usize>),
    /// The StatefulSet is rolled out again.
    Restart,
    /// A Pod is deleted with its volume.
    Wipe(usize),
    /// Adds two servers, and removes them again.
    Scale,
    /// The Pods of two nodes cannot reach each other.
    Cut(usize, usize),
    /// All processes of a node are killed, and come back.
    KillNode(usize),
    /// The same, but the node's addresses do not even refuse connections.
    DeadNode(usize),
    /// The API server stops for a while.
    StopApi,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code(chaos().await.map(|()| true))
}

async fn chaos() -> Result<()> {
    let duration = Duration::from_secs(setting("CONVENE_CHAOS_SECONDS", 600)?);
    let seed = setting("CONVENE_CHAOS_SEED", fastrand::u64(..))?;
    let kinds = choose("CONVENE_CHAOS_ONLY", &KINDS)?;
    println!("CONVENE_CHAOS_SEED={seed}");
    let manifest = Manifest {
        resource: "deploy/server",
        components: &["one-node", "fast-failover"],
    };
    let servers = Servers::new("bench-chaos", &manifest).await?;
    let result = disturb(&servers, duration, &kinds, fastrand::Rng::with_seed(seed)).await;
    if result.is_err() {
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("chaos.log");
        servers.save_logs(&file).await?;
        eprintln!(
            "namespace {} stays; its logs are in {}",
            servers.namespace,
            file.display()
        );
        return result;
    }
    servers.remove().await
}

async fn disturb(
    servers: &Servers,
    duration: Duration,
    kinds: &[&str],
    mut random: fastrand::Rng,
) -> Result<()> {
    servers.apply().await?;
    servers
        .wait_until_well(SERVERS, &BTreeSet::new(), LIMIT)
        .await?;
    let cluster_id = cluster_id(servers, 0).await?;
    let clients = Clients::new(servers);
    let begun = Instant::now();
    let mut count = 0;
    while begun.elapsed() < duration {
        let disturbance = Disturbance::new(kinds[random.usize(..kinds.len())], &mut random);
        println!("{:4} s  {disturbance:?}", begun.elapsed().as_secs());
        let since = Instant::now();
        let ((), noticed) = clients.write_during(disturbance.run(servers)).await?;
        println!(
            "        well after {:.1} s, {noticed}",
            since.elapsed().as_secs_f32()
        );
        for server in ALL {
            let id = self::cluster_id(servers, server).await?;
            if id != cluster_id {
                return Err(format!(
                    "two clusters: server {server} is in {id}, and it was in {cluster_id}"
                )
                .into());
            }
        }
        let lost = clients.lost().await?;
        if !lost.is_empty() {
            return Err(format!("acknowledged writes are lost: {lost:?}").into());
        }
        count += 1;
    }
    println!(
        "{count} disturbances, {} acknowledged writes, none lost, one cluster",
        clients.acknowledged()
    );
    Ok(())
}

/// Returns the trust domain of Connect's certificate authority. The first leader of a cluster
/// creates a new trust domain, so each cluster has a different one.
async fn cluster_id(servers: &Servers, server: usize) -> Result<Value> {
    Ok(servers.wait_for(server, "/v1/connect/ca/roots").await?["TrustDomain"].take())
}

impl Disturbance {
    fn new(kind: &str, random: &mut fastrand::Rng) -> Self {
        let mut some = ALL.to_vec();
        random.shuffle(&mut some);
        // The test cluster numbers its nodes from 1, but servers are numbered from 0.
        let (server, node, other_node) = (some[0], some[0] + 1, some[1] + 1);
        some.truncate(random.usize(1..=SERVERS));
        match kind {
            "delete" => Self::Delete(some),
            "kill" => Self::Kill(some),
            "restart" => Self::Restart,
            "wipe" => Self::Wipe(server),
            "scale" => Self::Scale,
            "cut" => Self::Cut(node, other_node),
            "kill-node" => Self::KillNode(node),
            "dead-node" => Self::DeadNode(node),
            _ => Self::StopApi,
        }
    }

    /// Disturbs the servers, and waits until all are Ready and vote again.
    async fn run(&self, servers: &Servers) -> Result<()> {
        let mut gone = BTreeSet::new();
        match self {
            Self::Delete(some) | Self::Kill(some) => {
                gone = servers.uids(some);
                servers.delete(some, matches!(self, Self::Kill(_))).await?;
            }
            Self::Restart => {
                gone = servers.uids(&ALL);
                servers.restart().await?;
            }
            Self::Wipe(one) => {
                gone = servers.uids(&[*one]);
                servers.wipe(*one).await?;
            }
            Self::Scale => {
                servers.scale(MORE_SERVERS).await?;
                servers.wait_until_well(MORE_SERVERS, &gone, LIMIT).await?;
                servers.scale(SERVERS).await?;
            }
            Self::Cut(one, other) => away(cut(*one, *other)).await?,
            Self::KillNode(node) => away(cluster(&["kill-node", &node.to_string()])).await?,
            Self::DeadNode(node) => away(let_die(*node)).await?,
            Self::StopApi => away(cluster(&["stop", "apiserver"])).await?,
        }
        servers
            .wait_until_well(SERVERS, &gone, LIMIT)
            .await
            .map(drop)
    }
}

/// Breaks a part of the test cluster, and repairs it after a while.
async fn away(break_it: impl Future<Output = Result<()>>) -> Result<()> {
    let broken = break_it.await;
    // Sleep for a fixed time, since the failure must last this long.
    sleep(AWAY).await;
    cluster(&["heal"]).await?;
    cluster(&["up"]).await?;
    broken
}
