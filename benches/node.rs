//! `make bench-node`: measures how long applications see errors after a node has died, or has lost
//! its connection to one other node, or while the leader's disk hangs.
//!
//! All setups run at the same time, with one server on each of three nodes, so each failure hits
//! them all. A client writes to each through the Service `consul`, on a new connection each time.
//!
//! Prints a Markdown table, and the aims that were missed. The exit code is 1 if an aim was missed.
//! `CONVENE_BENCH_RUNS` is the number of runs (default: 3). `CONVENE_BENCH_SIDES` and
//! `CONVENE_BENCH_ROWS` select a part.

#![allow(clippy::indexing_slicing, reason = "as in tests")]

#[allow(dead_code, reason = "the other benches use the rest")]
mod support;

use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;
use support::servers::Servers;
use support::{NODES, Result, Spread, choose, cluster, exit_code, print_aims, setting, sides};
use tokio::time::{Instant, interval, sleep};

const SIDES: [&str; 4] = [
    "convene",
    "fast-failover",
    "chart-shaped",
    "chart-shaped-fast",
];
const ROWS: [Row; 4] = [Row::LeaderDies, Row::FollowerDies, Row::Cut, Row::DiskHangs];
const SERVERS: usize = 3;
/// How long to wait until all servers are Ready and vote.
const LIMIT: Duration = Duration::from_secs(240);
/// A pause before each failure, so that each server knows the present Pods.
const SETTLE: Duration = Duration::from_secs(12);
const WRITE_EVERY: Duration = Duration::from_millis(100);
/// How often the Pods are listed.
const POLL: Duration = Duration::from_millis(250);
/// The aim of `fast-failover`: no write fails that begins later than this after a node's death.
const LAST_FAILURE_S: f64 = 8.0;
/// The same aim after a cut, with and without fast failover.
const LAST_FAILURE_IN_CUT_S: f64 = 12.0;
/// The same aim while the leader's disk hangs.
const LAST_FAILURE_IN_HANG_S: f64 = 30.0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Row {
    LeaderDies,
    FollowerDies,
    /// The Pods of the leader's node and of one other node cannot reach each other.
    Cut,
    DiskHangs,
}

/// What one failure did to one setup.
struct Run {
    side: &'static str,
    row: Row,
    writes: Writes,
    /// The fewest servers that were Ready at the same time.
    fewest_ready: usize,
    lost_writes: usize,
    /// The seconds from the repair until all servers were Ready and voted.
    repaired: f64,
}

#[derive(Default)]
struct Writes {
    acknowledged: BTreeSet<String>,
    failed: usize,
    /// The seconds from the failure until the last write began that failed.
    last_failure: f64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    exit_code(bench().await)
}

/// Returns whether all aims were met.
async fn bench() -> Result<bool> {
    let rounds: usize = setting("CONVENE_BENCH_RUNS", 3)?;
    let rows = choose("CONVENE_BENCH_ROWS", &ROWS.map(Row::name))?;
    let mut setups = Vec::new();
    for side in sides::chosen(&SIDES)? {
        let namespace = format!("bench-{}-0", side.name);
        let servers = side.servers_with_disks(&namespace, Vec::new()).await?;
        servers.provide_volumes(SERVERS).await?;
        servers.apply().await?;
        setups.push((side.name, servers));
    }
    try_join_all(setups.iter().map(|(_, servers)| until_well(servers))).await?;
    let mut runs = Vec::new();
    for round in 0..rounds {
        for row in ROWS.into_iter().filter(|row| rows.contains(&row.name())) {
            eprintln!("round {} of {rounds}: {}", round + 1, row.name());
            runs.extend(measure(&setups, row, NODES[round % NODES.len()]).await?);
        }
    }
    println!("{}\n", setups[0].1.versions().await?);
    try_join_all(setups.iter().map(|(_, servers)| servers.remove())).await?;
    Ok(print_aims(&print_table(&runs)))
}

/// Lets one node fail for all setups, and repairs it.
async fn measure(setups: &[(&'static str, Servers)], row: Row, node: usize) -> Result<Vec<Run>> {
    let other_node = node % NODES.len() + 1;
    let leaders_node = match row {
        Row::LeaderDies | Row::Cut | Row::DiskHangs => node,
        Row::FollowerDies => other_node,
    };
    let all = || setups.iter().map(|(_, servers)| servers);
    sleep(SETTLE).await;
    try_join_all(all().map(|servers| servers.move_leader_to(leaders_node))).await?;
    let services = try_join_all(all().map(Servers::service)).await?;

    let mut frozen = Vec::new();
    if row == Row::DiskHangs {
        let disks = all().map(async |servers| servers.disk(servers.leader().await?).await);
        for disk in try_join_all(disks).await? {
            frozen.push(disk.freeze()?);
        }
    }
    let begun = Instant::now();
    let end = begun + row.duration();
    let fail = async {
        match row {
            Row::Cut => support::cut(node, other_node).await,
            Row::LeaderDies | Row::FollowerDies => support::let_die(node).await,
            Row::DiskHangs => Ok(()),
        }
    };
    let writes = all().zip(&services).map(|(servers, service)| {
        let prefix = format!("{service}/v1/kv/{}", fastrand::u64(..));
        write_until(servers, prefix, begun, end)
    });
    let ready = all().map(|servers| fewest_ready_until(servers, end));
    let (failed, writes, ready) = tokio::join!(fail, join_all(writes), join_all(ready));
    drop(frozen);
    let healed = Instant::now();
    if row != Row::DiskHangs {
        cluster(&["heal"]).await?;
        cluster(&["up"]).await?;
    }
    failed?;
    let repaired = try_join_all(all().map(until_well)).await?;

    let mut runs = Vec::new();
    for (number, writes) in writes.into_iter().enumerate() {
        let (side, servers) = &setups[number];
        let lost_writes = writes
            .acknowledged
            .difference(&servers.keys().await?)
            .count();
        eprintln!("  {side}: {:.1} s", writes.last_failure);
        runs.push(Run {
            side,
            row,
            writes,
            fewest_ready: ready[number],
            lost_writes,
            repaired: repaired[number].duration_since(healed).as_secs_f64(),
        });
    }
    Ok(runs)
}

async fn until_well(servers: &Servers) -> Result<Instant> {
    let gone = BTreeSet::new();
    Ok(servers.wait_until_well(SERVERS, &gone, LIMIT).await?.into())
}

/// Begins writes at a steady rate, without waiting for the earlier ones. The URL of each key begins
/// with `prefix`.
async fn write_until(servers: &Servers, prefix: String, begun: Instant, end: Instant) -> Writes {
    let (mut writes, mut open) = (Writes::default(), FuturesUnordered::new());
    let mut ticks = interval(WRITE_EVERY);
    while Instant::now() < end || !open.is_empty() {
        tokio::select! {
            _ = ticks.tick() => if Instant::now() < end {
                let at = begun.elapsed();
                let url = format!("{prefix}-{}", at.as_nanos());
                open.push(async move { (at, servers.put(&url).await, url) });
            },
            Some((at, is_acknowledged, url)) = open.next() => if is_acknowledged {
                writes.acknowledged.extend(url.rsplit('/').next().map(str::to_owned));
            } else {
                writes.failed += 1;
                writes.last_failure = writes.last_failure.max(at.as_secs_f64());
            },
        }
    }
    writes
}

async fn fewest_ready_until(servers: &Servers, end: Instant) -> usize {
    let mut fewest = SERVERS;
    while Instant::now() < end {
        servers.list().await;
        fewest = fewest.min(servers.ready());
        sleep(POLL).await;
    }
    fewest
}

/// Prints a line for each failure and setup, and returns the aims that were missed.
fn print_table(runs: &[Run]) -> Vec<String> {
    println!(
        "| | | last failed write s | failed writes | all vote again s | fewest ready | lost writes |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|");
    let mut missed = Vec::new();
    for (row, side) in ROWS.iter().flat_map(|row| SIDES.map(|side| (*row, side))) {
        let runs: Vec<&Run> = runs
            .iter()
            .filter(|run| run.row == row && run.side == side)
            .collect();
        let spread = |figure: fn(&Run) -> f64| Spread::of(runs.iter().copied().map(figure));
        let (Some(last), Some(failed), Some(repaired)) = (
            spread(|run| run.writes.last_failure),
            spread(|run| run.writes.failed as f64),
            spread(|run| run.repaired),
        ) else {
            continue;
        };
        let fewest_ready = runs.iter().map(|run| run.fewest_ready).min().unwrap_or(0);
        let lost: usize = runs.iter().map(|run| run.lost_writes).sum();
        let name = row.name();
        println!(
            "| {name} | {side} | {last:.1} | {failed:.0} | {repaired:.1} | {fewest_ready} | {lost} |"
        );
        let has_convene = ["convene", "fast-failover"].contains(&side);
        if row == Row::Cut && has_convene && last.median > LAST_FAILURE_IN_CUT_S {
            missed.push(format!(
                "{name}, {side}: no failed write after {LAST_FAILURE_IN_CUT_S} s"
            ));
        }
        if row == Row::DiskHangs && has_convene {
            if last.median > LAST_FAILURE_IN_HANG_S {
                missed.push(format!(
                    "{name}, {side}: no failed write after {LAST_FAILURE_IN_HANG_S} s"
                ));
            }
            if runs.iter().any(|run| run.fewest_ready != SERVERS - 1) || lost > 0 {
                missed.push(format!(
                    "{name}, {side}: one server is not ready, and no write is lost"
                ));
            }
        }
        if side != "fast-failover" || row == Row::DiskHangs {
            continue;
        }
        if row != Row::Cut && last.median > LAST_FAILURE_S {
            missed.push(format!("{name}: no failed write after {LAST_FAILURE_S} s"));
        }
        if fewest_ready < SERVERS - 1 {
            missed.push(format!("{name}: never fewer than two ready servers"));
        }
        if lost > 0 {
            missed.push(format!("{name}: no lost write"));
        }
    }
    missed
}

impl Row {
    fn name(self) -> &'static str {
        match self {
            Self::LeaderDies => "the leader's node dies",
            Self::FollowerDies => "a follower's node dies",
            Self::Cut => "two nodes are cut",
            Self::DiskHangs => "the leader's disk hangs",
        }
    }

    /// How long the failure lasts. The test cluster misses a node within 30 s.
    fn duration(self) -> Duration {
        match self {
            Self::LeaderDies | Self::FollowerDies => Duration::from_secs(45),
            Self::Cut | Self::DiskHangs => Duration::from_secs(60),
        }
    }
}
