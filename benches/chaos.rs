//! `make chaos SECONDS=600 SETUP=fast-failover`: injects random disturbances into servers on
//! Kubernetes under write load. `SETUP` can also be one of the examples, `entrypoint-dns` or
//! `init-container-selector`.
//!
//! After each disturbance, all servers must become Ready voters again before a timeout. Each must
//! still be in the original cluster, accept a write, and have every acknowledged write and one
//! object of each kind in its local state. A planned step, such as a rollout or a scale-down, may
//! pause writes only briefly, and must not make fast failover mark a Pod. No agent may be restarted
//! in place while its disk is healthy. On a violation, the run saves the servers' logs and fails.
//!
//! `CONVENE_CHAOS_SEED` replays the disturbances of an earlier run. `CONVENE_CHAOS_ONLY` selects
//! kinds of disturbance, such as `delete,kill,wipe`. `CONVENE_CHAOS_STEPS` runs the given kinds
//! once in order, such as `restart,scale-1`. Several runs can share a cluster if none disrupts a
//! node.
//!
//! With `CONVENE_CHAOS_NODE=2`, all servers run on that node and reuse each other's IPs. The node
//! is cordoned for the run, and no step disrupts a node or the API server.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};
use support::agent::AgentApi;
use support::bench::setups::{self, BenchSetup};
use support::bench::{env_or, env_subset};
use support::command::cluster;
use support::namespace::{NODES, TestNamespace, partition_nodes, power_off_node};
use support::whole_state::Acls;
use support::writer::Writes;

/// The timeout for all servers to become Ready voters again. It is long because the kubelet backs
/// off container restarts, and because a rollout of an example takes 40 s for each of five servers.
const TIMEOUT: Duration = Duration::from_secs(400);
/// The duration of a node outage, a partition or an API server outage.
const OUTAGE: Duration = Duration::from_secs(15);
/// Pause durations in seconds: long enough for an election, for autopilot to remove the server, and
/// for all of convene's timeouts to expire.
const PAUSES: [u64; 3] = [5, 25, 70];
/// Disk hang durations in seconds: too short to trigger any rule, and long enough to trigger all.
const HANGS: [u64; 2] = [8, 45];
/// The bytes left free on a full disk, too few for the next WAL segment.
const FULL_DISK_FREE_BYTES: u64 = 600_000;
/// How long a drained node stays cordoned.
const CORDON_DURATION: Duration = Duration::from_secs(3);
/// The longest pause of writes that a planned step may cause.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The initial number of servers.
const SERVERS: usize = 3;
/// The maximum number of servers. Some nodes then run two.
const MAX_SERVERS: usize = 5;
/// A light load, so that several runs fit on one machine.
const WRITE_EVERY: Duration = Duration::from_millis(150);

/// The kinds of disturbance that affect only the servers.
const SERVER_FAULTS: [&str; 16] = [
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
/// The kinds that disrupt part of the Kubernetes cluster.
const KUBERNETES_FAULTS: [&str; 5] = ["drain", "cut", "kill-node", "dead-node", "stop-api"];

/// A fault or operation that is applied to the servers.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Disturbance {
    /// Pods are deleted.
    Delete(Vec<usize>),
    /// Pods are deleted without a grace period.
    Kill(Vec<usize>),
    /// A rolling restart of the StatefulSet.
    Restart,
    /// A Pod is deleted with its volume.
    Wipe(usize),
    /// A server's agent is suspended for this many seconds.
    Pause(usize, u64),
    /// All servers stop, and one comes back without its volume.
    StopAllLoseDisk(usize),
    /// Scales to five servers, and back as soon as they are all voters.
    UpAndDown,
    /// Scales to this number of servers.
    Scale(usize),
    /// A single update scales to this many servers and starts a rollout.
    Apply(usize),
    /// The server with the highest ordinal becomes the leader, so that a scale-down removes the
    /// leader.
    LeadLast,
    /// The disks of servers hang for this many seconds.
    HangDisks(Vec<usize>, u64),
    /// The leader's disk hangs for this many seconds.
    HangLeader(u64),
    /// The disks of servers are full while large values are written.
    FillDisks(Vec<usize>),
    /// The node of a server is drained.
    Drain(usize),
    /// The Pods of two nodes cannot reach each other.
    Cut(usize, usize),
    /// All processes on a node are killed and later restarted.
    KillNode(usize),
    /// Like `KillNode`, but connections to the node time out instead of being refused.
    DeadNode(usize),
    /// The API server stops for a while.
    StopApi,
}

fn main() {
    let seed = env_or("CONVENE_CHAOS_SEED", fastrand::u64(..));
    println!("CONVENE_CHAOS_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let all = match pinned_node() {
        Some(_) => SERVER_FAULTS.to_vec(),
        None => [&SERVER_FAULTS[..], &KUBERNETES_FAULTS].concat(),
    };
    let kinds = kinds(&all, random.fork());
    let setup = setups::named(&env_or("CONVENE_CHAOS_SETUP", "fast-failover".to_owned()));
    let mut servers = setup.create_namespace();
    servers.write_interval = WRITE_EVERY;
    servers.deadline = TIMEOUT;
    // Poll slowly: only write pauses are measured, and listing Pods costs CPU.
    servers.poll_interval = Duration::from_secs(1);
    let changes = [vec![servers.use_loop_disks()], changes(setup)].concat();
    reserve_node(&servers, "cordon", "on");
    let result = catch_unwind(AssertUnwindSafe(|| {
        servers.provide_volumes(SERVERS);
        servers.apply_manifest(&setup.manifest(&servers, &changes));
        disturb(&servers, setup, kinds, random);
    }));
    reserve_node(&servers, "uncordon", "off");
    result.unwrap_or_else(|panic| resume_unwind(panic));
    servers.remove();
}

/// Returns the node that all servers are pinned to, if any.
fn pinned_node() -> Option<usize> {
    Some(env_or("CONVENE_CHAOS_NODE", 0)).filter(|node| *node > 0)
}

/// Cordons or uncordons the pinned node, and turns Pod IP reuse on or off.
fn reserve_node(servers: &TestNamespace, cordon: &str, reuse: &str) {
    if let Some(node) = pinned_node() {
        servers.kubectl(&format!("{cordon} node{node}"));
        cluster(&["reuse", &node.to_string(), reuse]);
    }
}

/// Returns a JSON patch that lets servers share a node and be suspended.
fn changes(setup: &BenchSetup) -> Vec<Value> {
    let set = |field: &str, value| json!({"op": "add", "path": format!("/spec/template/spec/{field}"), "value": value});
    let term = json!({
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": {"matchLabels": {"app.kubernetes.io/component": "server"}},
    });
    let preferred = json!({"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 100, "podAffinityTerm": term},
    ]});
    let mut changes = vec![
        set("affinity/podAntiAffinity", preferred),
        // PID 1 of a container would ignore SIGSTOP.
        set("shareProcessNamespace", json!(true)),
    ];
    if setup.has_convene_run() {
        // Use small WAL segments, so that a few writes fill one.
        let small = "-hcl=raft_logstore { wal { segment_size_mb = 1 } }";
        changes.push(set("containers/0/args/-", json!(small)));
    }
    if let Some(node) = pinned_node() {
        let selector = json!({"kubernetes.io/hostname": format!("node{node}")});
        let cordon = json!({"key": "node.kubernetes.io/unschedulable", "operator": "Exists"});
        changes.extend([
            set("nodeSelector", selector),
            set("tolerations", json!([cordon])),
        ]);
    }
    changes
}

/// Returns the kinds of the disturbances: the given steps, or random ones until the time is up.
fn kinds(
    all: &[&'static str],
    mut random: fastrand::Rng,
) -> Box<dyn Iterator<Item = &'static str>> {
    if !env_or("CONVENE_CHAOS_STEPS", String::new()).is_empty() {
        return Box::new(env_subset("CONVENE_CHAOS_STEPS", all).into_iter());
    }
    let end = Instant::now() + Duration::from_secs(env_or("CONVENE_CHAOS_SECONDS", 600));
    let kinds = env_subset("CONVENE_CHAOS_ONLY", all);
    let chosen = std::iter::from_fn(move || random.choice(&kinds).copied());
    Box::new(chosen.take_while(move |_| Instant::now() < end))
}

/// Applies one disturbance of each of `kinds` in turn, and checks the cluster after each.
fn disturb(
    servers: &TestNamespace,
    setup: &BenchSetup,
    kinds: impl Iterator<Item = &'static str>,
    mut random: fastrand::Rng,
) {
    servers.wait_for_cluster(SERVERS);
    let first_cluster = cluster_id(servers, &servers.agents()[0]);
    let state = servers.store_whole_state(Acls::Off);
    let mut all_writes = Writes::default();
    let (mut replicas, mut count) = (SERVERS, 0);
    for kind in kinds {
        let disturbance = Disturbance::new(kind, replicas, &mut random);
        let Some(disturbance) = disturbance.filter(|it| !it.is_unsupported(setup, replicas)) else {
            continue;
        };
        let seconds = all_writes.start.elapsed().as_secs();
        println!("{seconds:4} s  {disturbance:?} with {replicas} servers");
        servers.provide_volumes(MAX_SERVERS - SERVERS + 2);
        let faulty_disks = disturbance.disks(servers);
        let after = disturbance.replicas_after(replicas);
        let earlier_marks = marks(servers);
        let (writes, _) = servers.disturb(after, || disturbance.run(servers, replicas));
        println!("        healthy after {writes}");
        assert!(
            !disturbance.is_planned(setup, replicas) || writes.longest_pause() <= MAX_PAUSE,
            "a planned step paused writes for more than {MAX_PAUSE:?}"
        );
        let new_marks = Vec::from_iter(&marks(servers) - &earlier_marks);
        if !new_marks.is_empty() {
            println!("        fast failover marked {new_marks:?}");
            assert!(
                !disturbance.is_planned(setup, replicas),
                "a planned step marked a Pod"
            );
        }
        let agents = servers.agents();
        for agent in &agents {
            assert_eq!(cluster_id(servers, agent), first_cluster, "two clusters");
        }
        all_writes.acknowledged.extend(writes.acknowledged);
        all_writes.record_lost_keys(&agents);
        assert!(all_writes.lost.is_empty(), "lost: {:?}", all_writes.lost);
        state.assert_on(&agents);
        check_restarts(servers, after, writes.start, &faulty_disks);
        (replicas, count) = (after, count + 1);
    }
    println!(
        "{count} disturbances, {} acknowledged writes, none lost, one cluster",
        all_writes.acknowledged.len()
    );
}

/// Returns the names of the Events with which fast failover reported that it has marked a Pod.
fn marks(servers: &TestNamespace) -> BTreeSet<String> {
    let names = servers.kubectl("get events --field-selector=reason=ServerSilent --output=name");
    names.lines().map(str::to_owned).collect()
}

/// Fails if convene has restarted an agent since `begun`, unless its disk is in `faulty_disks`.
fn check_restarts(
    servers: &TestNamespace,
    replicas: usize,
    begun: Instant,
    faulty_disks: &[usize],
) {
    // Servers that reuse each other's IPs can lose track of the leader, and then need a restart
    // too.
    let may_lose_track_of_leader = pinned_node().is_some();
    for server in 0..replicas {
        // `--since` accepts only whole seconds and rejects 0.
        let (pod, since) = (servers.pod(server), begun.elapsed().as_secs() + 1);
        let log = servers.kubectl(&format!("logs {pod} -c consul --since={since}s"));
        if let Some(line) = log.lines().find(|line| line.contains("AgentRestarted")) {
            // Consul's leader can stop replicating to a server whose disk was full.
            let is_replication_stuck = !faulty_disks.is_empty() && log.contains("ReplicationStuck");
            assert!(
                faulty_disks.contains(&server) || is_replication_stuck || may_lose_track_of_leader,
                "the disk of server {server} is healthy, but: {line}"
            );
            println!("        the agent of server {server} was restarted");
        }
    }
}

/// Suspends a server's agent for this many seconds.
fn pause(servers: &TestNamespace, server: usize, seconds: u64) {
    let pod = servers.pod(server);
    servers.exec(&pod, "killall -STOP consul").unwrap();
    sleep(Duration::from_secs(seconds));
    // Ignore an error: a liveness probe may be restarting the container.
    let _ = servers.exec(&pod, "killall -CONT consul");
}

/// Makes the disks of some servers hang for this many seconds.
fn hang(servers: &TestNamespace, targets: &[usize], seconds: u64) {
    let disks: Vec<_> = targets.iter().map(|server| servers.disk(*server)).collect();
    let _frozen: Vec<_> = disks.iter().map(|disk| disk.freeze().unwrap()).collect();
    sleep(Duration::from_secs(seconds));
}

/// Fills the disks of some servers until their WAL segments are sealed, and then frees them one at
/// a time. Waits until the servers persist writes again, because they stay Ready throughout.
fn fill(servers: &TestNamespace, targets: &[usize]) {
    let disks: Vec<_> = targets.iter().map(|server| servers.disk(*server)).collect();
    let agents = servers.agents();
    for disk in &disks {
        disk.fill(FULL_DISK_FREE_BYTES).unwrap();
    }
    for _ in 0..4 {
        agents[0].request_json(Method::PUT, "/v1/kv/large", &"x".repeat(400_000));
    }
    for disk in &disks {
        sleep(OUTAGE);
        disk.make_space().unwrap();
    }
    for server in targets {
        agents[*server].catch_up();
    }
}

/// Returns the trust domain of the Connect CA. A cluster's first leader generates it, so it
/// identifies the cluster.
fn cluster_id(servers: &TestNamespace, agent: &AgentApi) -> Value {
    let roots = servers.until("the CA roots", || agent.get("/v1/connect/ca/roots"));
    roots.get("TrustDomain").unwrap().clone()
}

impl Disturbance {
    /// Returns `None` if this kind does not apply to this number of servers.
    fn new(kind: &str, replicas: usize, random: &mut fastrand::Rng) -> Option<Self> {
        let mut targets: Vec<usize> = (0..replicas).collect();
        random.shuffle(&mut targets);
        let two = targets.iter().copied().take(2).collect();
        targets.truncate(random.usize(1..=replicas));
        let server = targets[0];
        let mut nodes = NODES;
        random.shuffle(&mut nodes);
        let disturbance = match kind {
            "delete" => Self::Delete(targets),
            "kill" => Self::Kill(targets),
            "kill-two" => Self::Kill(two),
            "pause" => Self::Pause(server, random.choice(PAUSES)?),
            "restart" => Self::Restart,
            "stop-all-lose-disk" => Self::StopAllLoseDisk(server),
            "wipe" => Self::Wipe(server),
            "scale" => Self::UpAndDown,
            "scale-1" => Self::Scale(1),
            "scale-3" => Self::Scale(SERVERS),
            "scale-5" => Self::Scale(MAX_SERVERS),
            "apply" => Self::Apply(random.choice([1, SERVERS, MAX_SERVERS])?),
            "lead-last" => Self::LeadLast,
            "hang-disks" => Self::HangDisks(targets, random.choice(HANGS)?),
            "hang-leader" => Self::HangLeader(random.choice(HANGS)?),
            "fill-disks" => Self::FillDisks(targets),
            "drain" => Self::Drain(server),
            "cut" => Self::Cut(nodes[0], nodes[1]),
            "kill-node" => Self::KillNode(nodes[0]),
            "dead-node" => Self::DeadNode(nodes[0]),
            _ => Self::StopApi,
        };
        let is_applicable = match disturbance {
            // The only server has the only copy of the data.
            Self::Wipe(_) | Self::StopAllLoseDisk(_) => replicas > 1,
            Self::UpAndDown => replicas < MAX_SERVERS,
            Self::Scale(count) => count != replicas,
            _ => true,
        };
        is_applicable.then_some(disturbance)
    }

    /// Returns the servers whose disks are affected.
    fn disks(&self, servers: &TestNamespace) -> Vec<usize> {
        match self {
            Self::HangDisks(targets, _) | Self::FillDisks(targets) => targets.clone(),
            Self::HangLeader(_) => vec![servers.leader()],
            _ => Vec::new(),
        }
    }

    fn replicas_after(&self, replicas: usize) -> usize {
        match self {
            Self::Scale(count) | Self::Apply(count) => *count,
            _ => replicas,
        }
    }

    /// Whether this hits a documented limitation of the setup. Without a Role, a scale-down to one
    /// that also replaces server 0 looks like a shutdown of all servers. Only `convene run`
    /// restarts an agent whose disk was full.
    fn is_unsupported(&self, setup: &BenchSetup, replicas: usize) -> bool {
        !setup.reads_stateful_set() && *self == Self::Apply(1) && replicas > 1
            || !setup.has_convene_run() && matches!(self, Self::FillDisks(_))
    }

    /// Whether every stopping server gets its grace period and the remaining ones keep a leader.
    fn is_planned(&self, setup: &BenchSetup, replicas: usize) -> bool {
        match self {
            Self::UpAndDown | Self::Scale(_) | Self::LeadLast => true,
            // Without a Role, servers that stop together with server 0 stay voters.
            Self::Delete(targets) if !setup.reads_stateful_set() && targets.contains(&0) => {
                2 * targets.len() < replicas
            }
            Self::Delete(targets) => targets.len() < replicas,
            Self::Restart | Self::Drain(_) => replicas > 1,
            Self::Apply(count) => replicas > 1 && *count > 1,
            _ => false,
        }
    }

    fn run(&self, servers: &TestNamespace, replicas: usize) {
        match self {
            Self::Delete(targets) => servers.delete(targets),
            Self::Kill(targets) => servers.kill(targets),
            Self::Restart => servers.restart(),
            Self::Wipe(target) => {
                servers.kubectl(&format!(
                    "delete pvc data-{} --wait=false",
                    servers.pod(*target)
                ));
                servers.delete(&[*target]);
            }
            Self::Pause(target, seconds) => pause(servers, *target, *seconds),
            Self::StopAllLoseDisk(target) => {
                servers.scale(0);
                servers.wait_for_cluster(0);
                servers.kubectl(&format!("delete pvc data-{}", servers.pod(*target)));
                servers.scale(replicas);
            }
            Self::UpAndDown => {
                servers.scale(MAX_SERVERS);
                servers.wait_for_cluster(MAX_SERVERS);
                servers.scale(replicas);
            }
            Self::Scale(count) => servers.scale(*count),
            Self::Apply(count) => {
                let now = humantime::format_rfc3339(SystemTime::now()).to_string();
                let annotations = json!({"kubectl.kubernetes.io/restartedAt": now});
                let template = json!({"metadata": {"annotations": annotations}});
                servers.patch(json!({"replicas": count, "template": template}));
            }
            Self::LeadLast => servers.make_leader(replicas - 1),
            Self::HangDisks(_, seconds) | Self::HangLeader(seconds) => {
                hang(servers, &self.disks(servers), *seconds);
            }
            Self::FillDisks(targets) => fill(servers, targets),
            Self::Drain(target) => servers.drain(*target, CORDON_DURATION),
            Self::Cut(node, other) => outage(|| partition_nodes(*node, *other)),
            Self::KillNode(node) => outage(|| cluster(&["kill-node", &node.to_string()])),
            Self::DeadNode(node) => outage(|| power_off_node(*node)),
            Self::StopApi => outage(|| cluster(&["stop", "apiserver"])),
        }
    }
}

/// Disrupts part of the test cluster, and repairs it after [`OUTAGE`].
fn outage(disrupt: impl FnOnce()) {
    disrupt();
    sleep(OUTAGE);
    cluster(&["heal"]);
    cluster(&["up"]);
}
