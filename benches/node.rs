//! `make bench-node`: measures how long applications get errors after a node dies, while two nodes
//! are partitioned, and while the leader's disk hangs.
//!
//! All setups run concurrently with one server on each of three nodes, so every failure affects all
//! of them. A client writes to each through the `consul` Service, with a new connection per write.
//!
//! Prints a Markdown table and any missed targets, and exits with 1 if there are any.
//! `CONVENE_BENCH_RUNS` sets the number of runs (default: 3). `CONVENE_BENCH_SIDES` and
//! `CONVENE_BENCH_ROWS` select a subset.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::{Spread, env_or, env_subset, finish_report, setups};
use support::command::cluster;
use support::namespace::{
    NODES, SERVERS, TestNamespace, address, is_ready, partition_nodes, power_off_node,
};
use support::wait::{in_parallel, repeat_during};
use support::writer::{Writer, Writes};

/// An injected manifest with fast failover and Consul's default Raft timing.
const INJECTED: &str = "injected-failover";
const SETUPS: [&str; 7] = [
    "convene",
    "locks",
    "fast-failover",
    INJECTED,
    "plain-services",
    "chart-shaped",
    "chart-shaped-fast",
];
const ROWS: [NodeFailure; 4] = [
    NodeFailure::LeaderDies,
    NodeFailure::FollowerDies,
    NodeFailure::Cut,
    NodeFailure::DiskHangs,
];
const REPLICAS: usize = 3;
/// The delay before each failure, which lets every server discover the current Pods.
const SETTLE: Duration = Duration::from_secs(12);
const WRITE_EVERY: Duration = Duration::from_millis(100);
/// The target for fast failover: writes that start this long after a node dies must succeed.
const LAST_FAILURE_S: f64 = 8.0;
/// The same target for a partition, with or without fast failover.
const LAST_FAILURE_IN_CUT_S: f64 = 12.0;
/// The same target for a hanging disk on the leader.
const LAST_FAILURE_IN_HANG_S: f64 = 30.0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeFailure {
    LeaderDies,
    FollowerDies,
    /// The Pods of the leader's node and of one other node cannot reach each other.
    Cut,
    DiskHangs,
}

/// The result of one failure in one setup.
struct NodeRun {
    setup: &'static str,
    row: NodeFailure,
    writes: Writes,
    /// The minimum number of Ready servers.
    fewest_ready: usize,
    /// Seconds from the repair until all servers were Ready voters.
    repaired: f64,
}

fn main() -> ExitCode {
    let rounds: usize = env_or("CONVENE_BENCH_RUNS", 3);
    let rows = env_subset("CONVENE_BENCH_ROWS", &ROWS.map(NodeFailure::name));
    let clusters = in_parallel(setups::selected(&SETUPS), |setup| {
        let mut servers = setup.create_namespace();
        let own_disks = servers.use_loop_disks();
        servers.provide_volumes(REPLICAS);
        servers.apply_manifest(&setup.manifest(&servers, &[own_disks]));
        servers.wait_for_cluster(REPLICAS);
        (setup.name, servers)
    });
    let mut runs = Vec::new();
    for round in 0..rounds {
        for row in ROWS.into_iter().filter(|row| rows.contains(&row.name())) {
            eprintln!("round {} of {rounds}: {}", round + 1, row.name());
            runs.extend(measure(&clusters, row, NODES[round % NODES.len()]));
        }
    }
    in_parallel(clusters, |(_, servers)| servers.remove());
    finish_report(&print_table(&runs))
}

/// Injects a failure on one node for all setups, and then repairs it.
fn measure(
    clusters: &[(&'static str, TestNamespace)],
    row: NodeFailure,
    node: usize,
) -> Vec<NodeRun> {
    let other_node = node % NODES.len() + 1;
    let leaders_node = match row {
        NodeFailure::LeaderDies | NodeFailure::Cut | NodeFailure::DiskHangs => node,
        NodeFailure::FollowerDies => other_node,
    };
    sleep(SETTLE);
    let leaders_disks = in_parallel(clusters, |(_, servers)| {
        let node = format!("node{leaders_node}");
        let pods = servers.pods(SERVERS);
        let ordinal = pods.iter().position(|pod| pod["spec"]["nodeName"] == node);
        servers.make_leader(ordinal.unwrap());
        servers.disk(ordinal.unwrap())
    });
    let mut frozen = Vec::new();
    if row == NodeFailure::DiskHangs {
        frozen.extend(leaders_disks.iter().map(|disk| disk.freeze().unwrap()));
    }
    let seen = std::thread::scope(|scope| {
        scope.spawn(|| match row {
            NodeFailure::Cut => partition_nodes(node, other_node),
            NodeFailure::LeaderDies | NodeFailure::FollowerDies => power_off_node(node),
            NodeFailure::DiskHangs => {}
        });
        in_parallel(clusters, |(_, servers)| observe(servers, row.duration()))
    });
    drop(frozen);
    let healed = Instant::now();
    if row != NodeFailure::DiskHangs {
        cluster(&["heal"]);
        cluster(&["up"]);
    }
    in_parallel(
        clusters.iter().zip(seen),
        |((setup, servers), (mut writes, fewest_ready))| {
            servers.wait_for_cluster(REPLICAS);
            let repaired = healed.elapsed().as_secs_f64();
            writes.record_lost_keys(&servers.agents());
            eprintln!("  {setup}: {:.1} s", writes.seconds_until_last_failure());
            NodeRun {
                setup,
                row,
                writes,
                fewest_ready,
                repaired,
            }
        },
    )
}

/// Writes through the `consul` Service for `time`. Also returns the minimum number of Ready
/// servers.
fn observe(servers: &TestNamespace, time: Duration) -> (Writes, usize) {
    let writer = Writer::new(WRITE_EVERY);
    let service = servers.agent(address(&servers.get("service consul")[0]).unwrap());
    let mut fewest = REPLICAS;
    let count_ready = || {
        let pods = servers.pods(SERVERS);
        fewest = fewest.min(pods.iter().filter(|pod| is_ready(pod)).count());
    };
    repeat_during(servers.poll_interval, count_ready, || {
        writer.during(|| vec![service.clone()], || sleep(time));
    });
    let writes = writer.writes().clone();
    (writes, fewest)
}

/// Prints a row for each failure and setup, and returns the missed targets.
fn print_table(runs: &[NodeRun]) -> Vec<String> {
    println!(
        "| failure | setup | last failed write (s) | longest write pause (s) | failed writes | all voters after repair (s) | fewest Ready | lost writes |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|--:|");
    let mut missed = Vec::new();
    for (row, setup) in ROWS
        .iter()
        .flat_map(|row| SETUPS.map(|setup| (*row, setup)))
    {
        let runs: Vec<&NodeRun> = runs
            .iter()
            .filter(|run| run.row == row && run.setup == setup)
            .collect();
        let spread = |figure: fn(&NodeRun) -> f64| Spread::of(runs.iter().copied().map(figure));
        let (Some(last), Some(pause), Some(failed), Some(repaired)) = (
            spread(|run| run.writes.seconds_until_last_failure()),
            spread(|run| run.writes.longest_pause().as_secs_f64()),
            spread(|run| run.writes.failed.len() as f64),
            spread(|run| run.repaired),
        ) else {
            continue;
        };
        let fewest_ready = runs.iter().map(|run| run.fewest_ready).min().unwrap_or(0);
        let lost: usize = runs.iter().map(|run| run.writes.lost.len()).sum();
        let name = row.name();
        println!(
            "| {name} | `{setup}` | {last:.1} | {pause:.1} | {failed:.0} | {repaired:.1} | {fewest_ready} | {lost} |"
        );
        let has_convene = ["convene", "fast-failover"].contains(&setup);
        if row == NodeFailure::Cut && has_convene && last.median > LAST_FAILURE_IN_CUT_S {
            missed.push(format!(
                "{name}, {setup}: no failed write after {LAST_FAILURE_IN_CUT_S} s"
            ));
        }
        if row == NodeFailure::DiskHangs && has_convene {
            if last.median > LAST_FAILURE_IN_HANG_S {
                missed.push(format!(
                    "{name}, {setup}: no failed write after {LAST_FAILURE_IN_HANG_S} s"
                ));
            }
            if runs.iter().any(|run| run.fewest_ready != REPLICAS - 1) || lost > 0 {
                missed.push(format!(
                    "{name}, {setup}: one server is not ready, and no write is lost"
                ));
            }
        }
        if !["fast-failover", INJECTED].contains(&setup) || row == NodeFailure::DiskHangs {
            continue;
        }
        let name = format!("{name}, {setup}");
        // Only the leader marks a Pod, and with the default timing an election takes about 15 s.
        let has_target =
            row == NodeFailure::FollowerDies || row == NodeFailure::LeaderDies && setup != INJECTED;
        if has_target && last.median > LAST_FAILURE_S {
            missed.push(format!("{name}: no failed write after {LAST_FAILURE_S} s"));
        }
        if fewest_ready < REPLICAS - 1 {
            missed.push(format!("{name}: never fewer than two ready servers"));
        }
        if lost > 0 {
            missed.push(format!("{name}: no lost write"));
        }
    }
    missed
}

impl NodeFailure {
    fn name(self) -> &'static str {
        match self {
            Self::LeaderDies => "the leader's node dies",
            Self::FollowerDies => "a follower's node dies",
            Self::Cut => "two nodes are cut",
            Self::DiskHangs => "the leader's disk hangs",
        }
    }

    /// How long the failure lasts. The test cluster marks a node NotReady within 30 s.
    fn duration(self) -> Duration {
        match self {
            Self::LeaderDies | Self::FollowerDies => Duration::from_secs(45),
            Self::Cut | Self::DiskHangs => Duration::from_secs(60),
        }
    }
}
