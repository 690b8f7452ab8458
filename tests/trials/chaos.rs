//! `make chaos SECONDS=600 SETUP=fast-failover`: disturbs servers on Kubernetes at random, while
//! clients write. `SETUP` can also be an example: `entrypoint-dns` or `init-container-selector`.
//!
//! After each disturbance, all servers must be Ready and vote again within a time limit. Each one
//! must be in the same cluster as before, accept a write, and have every acknowledged write and one
//! object of each kind in its own data. A planned step, such as a rollout or a scale-down, must
//! hardly pause the writes. No agent may be restarted in place while its disk is well. Otherwise
//! this program saves the servers' logs, keeps the namespace, and ends with exit code 1.
//!
//! `CONVENE_CHAOS_SEED` repeats the disturbances of an earlier run. `CONVENE_CHAOS_ONLY` selects
//! some kinds, such as `delete,kill,wipe`. `CONVENE_CHAOS_STEPS` runs kinds once in a given order,
//! such as `restart,scale-1`. With different values of `CONVENE_CHAOS_NUMBER`, several runs can
//! share a cluster, if they break no node.
//!
//! With `CONVENE_CHAOS_NODE=2`, all servers run on that node, and get each other's addresses. The
//! node takes no other Pods meanwhile, and no step breaks a node or the API server.

#![allow(clippy::indexing_slicing, reason = "as in tests")]

#[allow(dead_code, reason = "the benches use the rest")]
#[path = "../../benches/support/mod.rs"]
mod support;
#[allow(
    dead_code,
    clippy::unwrap_used,
    reason = "as in tests, which use the rest"
)]
#[path = "../support/whole_state.rs"]
mod whole_state;

use futures_util::future::try_join_all;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use support::clients::{Clients, Load};
use support::servers::Servers;
use support::sides::Side;
use support::{NODES, Result, choose, cluster, cut, exit_code, let_die, run, setting, sides};
use tokio::time::sleep;
use whole_state::{Acls, WholeState};

/// The time limit until all servers are Ready and vote again. It is long, since kubelet waits
/// longer before each further restart of a container. And in a rollout of an example, each of five
/// servers needs 40 s.
const LIMIT: Duration = Duration::from_secs(400);
/// How long a node, a connection or the API server stays away.
const AWAY: Duration = Duration::from_secs(15);
/// How long a server can be paused: for an election, until autopilot removes it, and for longer than
/// any wait of convene.
const PAUSES: [u64; 3] = [5, 25, 70];
/// How long a disk can hang: too short for any rule, and long enough for all.
const HANGS: [u64; 2] = [8, 45];
/// The free bytes of a full disk, which are too few for the next file of the log.
const NO_ROOM: u64 = 600_000;
/// How long a drained node takes no Pods.
const DRAINED: Duration = Duration::from_secs(3);
/// The longest pause of writes that a planned step may cause.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The number of servers at the beginning.
const SERVERS: usize = 3;
/// The highest number of servers. Some nodes then run two servers.
const MORE_SERVERS: usize = 5;
/// A light load, so that several runs fit on one machine.
const LOAD: Load = Load {
    clients: MORE_SERVERS,
    write_every: Duration::from_millis(500),
    ask_every: Duration::from_secs(3),
};

/// The kinds of disturbances that concern only the servers.
const OF_SERVERS: [&str; 16] = [
    "delete",
    "kill",
    "kill-two",
    "pause",
    "restart",
    "wipe",
    "stop-all-lose-disk",
    "scale",
    "scale-1",
    "scale-3",
    "scale-5",
    "apply",
    "lead-last",
    "hang-disks",
    "hang-leader",
    "fill-disks",
];
/// The kinds that break a part of the Kubernetes cluster.
const OF_KUBERNETES: [&str; 5] = ["drain", "cut", "kill-node", "dead-node", "stop-api"];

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
    /// A server's agent does nothing for this many seconds.
    Pause(usize, u64),
    /// All servers stop, and return without the volume of one.
    StopAllLoseDisk(usize),
    /// Scales to five servers, and back as soon as they vote.
    UpAndDown,
    /// Scales to this number of servers.
    Scale(usize),
    /// One change both scales to this number of servers, and starts a rollout.
    Apply(usize),
    /// The server with the highest number becomes the leader, so a scale-down removes the leader.
    LeadLast,
    /// The disks of servers hang for this many seconds.
    HangDisks(Vec<usize>, u64),
    /// The same for the leader's disk.
    HangLeader(u64),
    /// The disks of servers are full while large values are written.
    FillDisks(Vec<usize>),
    /// The node of a server is drained.
    Drain(usize),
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
    let seed = setting("CONVENE_CHAOS_SEED", fastrand::u64(..))?;
    println!("CONVENE_CHAOS_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let node = Some(setting("CONVENE_CHAOS_NODE", 0)?).filter(|node| *node > 0);
    let all = match node {
        Some(_) => OF_SERVERS.to_vec(),
        None => [&OF_SERVERS[..], &OF_KUBERNETES].concat(),
    };
    let kinds = kinds(&all, random.fork())?;
    let side = sides::named(&setting("CONVENE_CHAOS_SETUP", "fast-failover".to_owned())?)?;
    let number = setting("CONVENE_CHAOS_NUMBER", 1)?;
    let namespace = format!("chaos-{}-{number}", side.name);
    let mut servers = side.servers_for_chaos(&namespace, node).await?;
    // Only pauses are measured here, and each list costs CPU time.
    servers.list_every = Duration::from_secs(1);
    reserve(node, "cordon", "on").await?;
    let result = disturb(&servers, side, kinds, random).await;
    reserve(node, "uncordon", "off").await?;
    if result.is_err() {
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{namespace}.log"));
        servers.save_logs(&file).await?;
        eprintln!(
            "namespace {namespace} stays; its logs are in {}",
            file.display()
        );
        return result;
    }
    servers.remove().await
}

/// Keeps other Pods off a node and lets it reuse addresses, or ends that.
async fn reserve(node: Option<usize>, cordon: &str, reuse: &str) -> Result<()> {
    let Some(node) = node else { return Ok(()) };
    run("kubectl", &[cordon, &format!("node{node}")], "").await?;
    cluster(&["reuse", &node.to_string(), reuse]).await
}

/// Returns the kinds of the disturbances: the given steps, or random ones until the time is up.
fn kinds(
    all: &[&'static str],
    mut random: fastrand::Rng,
) -> Result<Box<dyn Iterator<Item = &'static str>>> {
    if !setting("CONVENE_CHAOS_STEPS", String::new())?.is_empty() {
        return Ok(Box::new(choose("CONVENE_CHAOS_STEPS", all)?.into_iter()));
    }
    let end = Instant::now() + Duration::from_secs(setting("CONVENE_CHAOS_SECONDS", 600)?);
    let kinds = choose("CONVENE_CHAOS_ONLY", all)?;
    let chosen = std::iter::from_fn(move || random.choice(&kinds).copied());
    Ok(Box::new(chosen.take_while(move |_| Instant::now() < end)))
}

async fn disturb(
    servers: &Servers,
    side: &Side,
    kinds: impl Iterator<Item = &'static str>,
    mut random: fastrand::Rng,
) -> Result<()> {
    servers.provide_volumes(SERVERS).await?;
    servers.apply().await?;
    servers
        .wait_until_well(SERVERS, &BTreeSet::new(), LIMIT)
        .await?;
    let cluster_id = cluster_id(servers, 0).await?;
    let state = WholeState::store(Acls::Off, sender(servers, 0)).await;
    let state = state.ok_or("could not store one object of each kind")?;
    let clients = Clients::with(LOAD, servers);
    let begun = Instant::now();
    let (mut replicas, mut count) = (SERVERS, 0);
    for kind in kinds {
        let disturbance = Disturbance::new(kind, replicas, &mut random);
        let Some(disturbance) = disturbance.filter(|it| !it.is_beyond(side, replicas)) else {
            continue;
        };
        println!(
            "{:4} s  {disturbance:?} with {replicas} servers",
            begun.elapsed().as_secs()
        );
        servers.provide_volumes(MORE_SERVERS - SERVERS + 2).await?;
        let (disturbed, unwell) = (Instant::now(), disturbance.disks(servers).await?);
        let ((), noticed) = clients
            .write_during(disturbance.run(servers, replicas))
            .await?;
        println!(
            "        well after {:.1} s, {noticed}",
            noticed.end.as_secs_f32()
        );
        if disturbance.is_planned(side, replicas) && noticed.pause() > MAX_PAUSE {
            return Err(format!("a planned step paused writes for more than {MAX_PAUSE:?}").into());
        }
        replicas = disturbance.replicas_after(replicas);
        for server in 0..replicas {
            let id = self::cluster_id(servers, server).await?;
            if id != cluster_id {
                return Err(format!(
                    "two clusters: server {server} is in {id}, and it was in {cluster_id}"
                )
                .into());
            }
            let lacks = clients.missing_on(server).await?;
            if !lacks.is_empty() {
                return Err(format!("server {server} lacks acknowledged writes: {lacks:?}").into());
            }
            let mut lacks = state.missing(sender(servers, server)).await;
            // On a busy machine, a single answer can be too late.
            if !lacks.is_empty() {
                lacks = state.missing(sender(servers, server)).await;
            }
            if !lacks.is_empty() {
                return Err(format!("server {server} lacks these kinds: {lacks:?}").into());
            }
        }
        check_restarts(servers, replicas, disturbed, &unwell).await?;
        count += 1;
    }
    println!(
        "{count} disturbances, {} acknowledged writes, none lost, one cluster",
        clients.acknowledged()
    );
    Ok(())
}

/// Returns the function that sends the requests of [`WholeState`] to one server.
fn sender(servers: &Servers, server: usize) -> impl AsyncFn(Method, &str, &Value) -> Option<Value> {
    async move |method, path, body| servers.send(server, method, path, body).await
}

/// Fails if convene has restarted an agent since `begun`, unless its disk was `unwell`.
async fn check_restarts(
    servers: &Servers,
    replicas: usize,
    begun: Instant,
    unwell: &[usize],
) -> Result<()> {
    // Servers that get each other's addresses can forget the leader, and must restart too.
    let may_forget = setting("CONVENE_CHAOS_NODE", 0)? > 0;
    for server in 0..replicas {
        let log = servers.log(server, begun.elapsed()).await?;
        if let Some(line) = log.lines().find(|line| line.contains("AgentRestarted")) {
            if !unwell.contains(&server) && !may_forget {
                return Err(format!("the disk of server {server} is well, but: {line}").into());
            }
            println!("        the agent of server {server} was restarted");
        }
    }
    Ok(())
}

/// Makes the disks of some servers hang for this many seconds.
async fn hang(servers: &Servers, some: &[usize], seconds: u64) -> Result<()> {
    let disks = try_join_all(some.iter().map(|server| servers.disk(*server))).await?;
    let frozen: std::io::Result<Vec<_>> = disks.iter().map(|disk| disk.freeze()).collect();
    let _frozen = frozen?;
    sleep(Duration::from_secs(seconds)).await;
    Ok(())
}

/// Fills the disks of some servers until their logs are sealed, and gives them space one after the
/// other. Waits until they store writes again, since they are Ready meanwhile.
async fn fill(servers: &Servers, some: &[usize]) -> Result<()> {
    let disks = try_join_all(some.iter().map(|server| servers.disk(*server))).await?;
    for disk in &disks {
        disk.fill(NO_ROOM)?;
    }
    let large = json!("x".repeat(400_000));
    for _ in 0..4 {
        servers.send(0, Method::PUT, "/v1/kv/large", &large).await;
    }
    for disk in &disks {
        sleep(AWAY).await;
        disk.make_space()?;
    }
    let path = format!("/v1/kv/filled-{}", fastrand::u64(..));
    let begun = Instant::now();
    for server in some {
        while servers
            .ask(*server, Method::GET, &format!("{path}?stale"))
            .await
            .is_none()
        {
            if begun.elapsed() > LIMIT {
                return Err(
                    format!("server {server} stores nothing, although it has space").into(),
                );
            }
            servers.ask(*server, Method::PUT, &path).await;
            sleep(servers.list_every).await;
        }
    }
    Ok(())
}

/// Returns the trust domain of Connect's certificate authority. The first leader of a cluster
/// creates a new trust domain, so each cluster has a different one.
async fn cluster_id(servers: &Servers, server: usize) -> Result<Value> {
    Ok(servers.wait_for(server, "/v1/connect/ca/roots").await?["TrustDomain"].take())
}

impl Disturbance {
    /// Returns `None` if this kind makes no sense with this number of servers.
    fn new(kind: &str, replicas: usize, random: &mut fastrand::Rng) -> Option<Self> {
        let mut some: Vec<usize> = (0..replicas).collect();
        random.shuffle(&mut some);
        let two = some.iter().copied().take(2).collect();
        some.truncate(random.usize(1..=replicas));
        let server = some[0];
        let mut nodes = NODES;
        random.shuffle(&mut nodes);
        let disturbance = match kind {
            "delete" => Self::Delete(some),
            "kill" => Self::Kill(some),
            "kill-two" => Self::Kill(two),
            "pause" => Self::Pause(server, random.choice(PAUSES)?),
            "restart" => Self::Restart,
            "stop-all-lose-disk" => Self::StopAllLoseDisk(server),
            "wipe" => Self::Wipe(server),
            "scale" => Self::UpAndDown,
            "scale-1" => Self::Scale(1),
            "scale-3" => Self::Scale(SERVERS),
            "scale-5" => Self::Scale(MORE_SERVERS),
            "apply" => Self::Apply(random.choice([1, SERVERS, MORE_SERVERS])?),
            "lead-last" => Self::LeadLast,
            "hang-disks" => Self::HangDisks(some, random.choice(HANGS)?),
            "hang-leader" => Self::HangLeader(random.choice(HANGS)?),
            "fill-disks" => Self::FillDisks(some),
            "drain" => Self::Drain(server),
            "cut" => Self::Cut(nodes[0], nodes[1]),
            "kill-node" => Self::KillNode(nodes[0]),
            "dead-node" => Self::DeadNode(nodes[0]),
            _ => Self::StopApi,
        };
        let makes_sense = match disturbance {
            // The only server has the only copy of the data.
            Self::Wipe(_) | Self::StopAllLoseDisk(_) => replicas > 1,
            Self::UpAndDown => replicas < MORE_SERVERS,
            Self::Scale(count) => count != replicas,
            _ => true,
        };
        makes_sense.then_some(disturbance)
    }

    /// Returns the servers whose disks this disturbs.
    async fn disks(&self, servers: &Servers) -> Result<Vec<usize>> {
        Ok(match self {
            Self::HangDisks(some, _) | Self::FillDisks(some) => some.clone(),
            Self::HangLeader(_) => vec![servers.leader().await?],
            _ => Vec::new(),
        })
    }

    fn replicas_after(&self, replicas: usize) -> usize {
        match self {
            Self::Scale(count) | Self::Apply(count) => *count,
            _ => replicas,
        }
    }

    /// Whether the manual names this as a limit of the setup. Without rights, a scale-down to one
    /// that also replaces server 0 looks like a stop of all servers. Only `convene run` restarts an
    /// agent whose disk was full.
    fn is_beyond(&self, side: &Side, replicas: usize) -> bool {
        !side.reads_stateful_set && *self == Self::Apply(1) && replicas > 1
            || !side.has_convene_run() && matches!(self, Self::FillDisks(_))
    }

    /// Whether each server that stops has its grace period, and the others keep a leader.
    fn is_planned(&self, side: &Side, replicas: usize) -> bool {
        match self {
            Self::UpAndDown | Self::Scale(_) | Self::LeadLast => true,
            // Without rights, servers that stop together with server 0 keep their votes.
            Self::Delete(some) if !side.reads_stateful_set && some.contains(&0) => {
                2 * some.len() < replicas
            }
            Self::Delete(some) => some.len() < replicas,
            Self::Restart | Self::Drain(_) => replicas > 1,
            Self::Apply(count) => replicas > 1 && *count > 1,
            _ => false,
        }
    }

    /// Disturbs the servers, and waits until all are Ready and vote again.
    async fn run(&self, servers: &Servers, replicas: usize) -> Result<()> {
        let all: Vec<usize> = (0..replicas).collect();
        let mut gone = BTreeSet::new();
        match self {
            Self::Delete(some) | Self::Kill(some) => {
                gone = servers.uids(some);
                servers.delete(some, matches!(self, Self::Kill(_))).await?;
            }
            Self::Restart => {
                gone = servers.uids(&all);
                servers.restart().await?;
            }
            Self::Wipe(one) => {
                gone = servers.uids(&[*one]);
                servers.wipe(*one).await?;
            }
            Self::Pause(one, seconds) => servers.pause(*one, Duration::from_secs(*seconds)).await?,
            Self::StopAllLoseDisk(one) => {
                gone = servers.uids(&all);
                servers.scale(0).await?;
                servers.wait_until_well(0, &gone, LIMIT).await?;
                servers.delete_claim(*one, "--wait=true").await?;
                servers.scale(replicas).await?;
            }
            Self::UpAndDown => {
                servers.scale(MORE_SERVERS).await?;
                servers.wait_until_well(MORE_SERVERS, &gone, LIMIT).await?;
                servers.scale(replicas).await?;
            }
            Self::Scale(count) => servers.scale(*count).await?,
            Self::Apply(count) => {
                gone = servers.uids(&all);
                servers.scale_and_restart(*count).await?;
            }
            Self::LeadLast => {
                let last = format!("{}-{}", servers.name, replicas - 1);
                servers.make_leader(&last).await?;
            }
            Self::HangDisks(_, seconds) | Self::HangLeader(seconds) => {
                hang(servers, &self.disks(servers).await?, *seconds).await?;
            }
            Self::FillDisks(some) => fill(servers, some).await?,
            Self::Drain(one) => servers.drain(*one, DRAINED).await?,
            Self::Cut(one, other) => away(cut(*one, *other)).await?,
            Self::KillNode(node) => away(cluster(&["kill-node", &node.to_string()])).await?,
            Self::DeadNode(node) => away(let_die(*node)).await?,
            Self::StopApi => away(cluster(&["stop", "apiserver"])).await?,
        }
        servers
            .wait_until_well(self.replicas_after(replicas), &gone, LIMIT)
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
