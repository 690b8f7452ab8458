//! `make bench-cluster`: measures how long servers on Kubernetes take to all become Ready voters,
//! both at cluster formation and after restarts and failures. It also counts the locks that
//! applications lose in the meantime. Servers with convene are compared with servers configured
//! like HashiCorp's chart.
//!
//! Prints a Markdown table and any missed targets, and exits with 1 if there are any.
//! `CONVENE_BENCH_RUNS` sets the number of runs (default: 5). `CONVENE_BENCH_SIDES` and
//! `CONVENE_BENCH_ROWS` select a subset, such as `convene,chart-shaped` and `formation,rolling
//! restart`. `CONVENE_BENCH_AT_ONCE` sets how many clusters are measured concurrently (default: 1).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use serde_json::json;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::locks::{self, LostSessions};
use support::bench::sides::{self, Side};
use support::bench::{Spread, choose, conclude, setting};
use support::command::variable;
use support::namespace::TestNamespace;
use support::wait::in_parallel;
use support::writer::Writes;

/// How long to wait for a cluster. Without convene, some clusters never recover.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The delay between measurements, which lets Kubernetes settle.
const SETTLE: Duration = Duration::from_secs(5);
/// The TTL of the CoreDNS cache. If all Pods are replaced within this time of the last measurement,
/// DNS returns only stale addresses.
const DNS_CACHE: Duration = Duration::from_secs(30);
/// The target for the longest write pause during graceful shutdowns.
const MAX_PAUSE: Duration = Duration::from_secs(1);
const SERVERS: usize = 3;
/// The extra delay of a slow restart, and how long a drained node stays cordoned.
const SLOW: Duration = Duration::from_secs(12);

/// The measurements, in execution order. Those after a formation reuse its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClusterScenario {
    Formation,
    /// All objects and volumes are deleted, and the objects are immediately reapplied in the same
    /// namespace.
    FormationAgain,
    RollingRestart,
    /// A server's node is drained and later uncordoned.
    Drain,
    OneKilled,
    TwoKilled,
    TwoDeleted,
    AllDeleted,
    AllKilled,
    /// Each server is down for longer, as during an image pull.
    SlowRestart,
    /// All objects but the volumes are deleted, and applied again as soon as the Pods are gone.
    InstalledAgain,
}

const ROWS: [ClusterScenario; 11] = [
    ClusterScenario::Formation,
    ClusterScenario::FormationAgain,
    ClusterScenario::RollingRestart,
    ClusterScenario::Drain,
    ClusterScenario::OneKilled,
    ClusterScenario::TwoKilled,
    ClusterScenario::TwoDeleted,
    ClusterScenario::AllDeleted,
    ClusterScenario::AllKilled,
    ClusterScenario::SlowRestart,
    ClusterScenario::InstalledAgain,
];

/// The setups to compare. Those based on `deploy/server` have targets, and the number is the target
/// for the median formation time in seconds.
const SIDES: [(&str, Option<f64>); 9] = [
    ("convene", Some(7.0)),
    ("init-container", Some(10.0)),
    ("locks", Some(7.0)),
    ("entrypoint-dns", None),
    ("init-container-selector", None),
    ("entrypoint-injected", None),
    ("init-container-injected", None),
    ("chart-shaped", None),
    ("chart-shaped-fast", None),
];

/// The setups whose servers get new addresses after a kill. They must beat [`PLAIN`].
const EXAMPLES: [&str; 2] = ["entrypoint-dns", "init-container-selector"];
const PLAIN: &str = "chart-shaped";

/// One run of a measurement.
struct ClusterRun {
    side: &'static str,
    row: ClusterScenario,
    /// Seconds until all servers were Ready voters, or infinity if they never were.
    seconds: f64,
    impact: Option<Impact>,
}

/// The impact of a disturbance on applications. It is not measured for a formation, because no
/// writes are possible before the cluster exists.
struct Impact {
    writes: Writes,
    /// Ordinary locks, and locks without a node check.
    locks: [LostSessions; 2],
}

/// The summary of all runs of one measurement and setup.
struct Summary {
    runs: usize,
    seconds: Spread,
    fewest_voters: Option<usize>,
    /// The longest pause of writes in each run, in seconds.
    pause: Option<Spread>,
    /// Seconds until the start of the last write that a server did not accept.
    all_accept: Option<Spread>,
    lost_writes: usize,
    locks: [LostSessions; 2],
}

fn main() -> ExitCode {
    let rounds: usize = setting("CONVENE_BENCH_RUNS", 5);
    let concurrency: usize = setting("CONVENE_BENCH_AT_ONCE", 1);
    let sides = sides::chosen(&SIDES.map(|(name, _)| name));
    let names = choose("CONVENE_BENCH_ROWS", &ROWS.map(ClusterScenario::name));
    // The formation always runs, since every other measurement needs its cluster.
    let rows: Vec<ClusterScenario> = ROWS
        .into_iter()
        .filter(|row| *row == ClusterScenario::Formation || names.contains(&row.name()))
        .collect();
    assert!(
        concurrency == 1 || !rows.contains(&ClusterScenario::Drain),
        "CONVENE_BENCH_AT_ONCE: a drained node would disturb all clusters"
    );
    let clusters = Mutex::new(sides.repeat(rounds).into_iter());
    let next = || clusters.lock().unwrap().next();
    let runs = in_parallel(0..concurrency, |_| {
        let runs = std::iter::from_fn(next).flat_map(|side| measure_cluster(side, &rows));
        runs.collect::<Vec<_>>()
    });
    let runs: Vec<ClusterRun> = runs.into_iter().flatten().collect();
    conclude(&print_table(&runs))
}

/// Creates a cluster, and runs the measurements until one fails.
fn measure_cluster(side: &Side, rows: &[ClusterScenario]) -> Vec<ClusterRun> {
    let mut servers = side.servers();
    servers.deadline = TIMEOUT;
    let manifest = side.manifest(&servers, &[]);
    let mut runs = Vec::new();
    for row in rows.iter().copied() {
        let measured = catch_unwind(AssertUnwindSafe(|| measure(&servers, &manifest, row)));
        let (seconds, impact) = measured.unwrap_or((f64::INFINITY, None));
        eprintln!("{}: {}: {seconds:.1} s", side.name, row.name());
        runs.push(ClusterRun {
            side: side.name,
            row,
            seconds,
            impact,
        });
        if seconds.is_infinite() {
            break;
        }
    }
    servers.remove();
    runs
}

/// Runs a measurement once. Returns the seconds until all servers were Ready voters, and the impact
/// on applications.
fn measure(servers: &TestNamespace, manifest: &str, row: ClusterScenario) -> (f64, Option<Impact>) {
    match row {
        ClusterScenario::FormationAgain => {
            servers.delete_manifest(manifest);
            servers.kubectl("delete pvc --all");
        }
        ClusterScenario::AllDeleted
        | ClusterScenario::AllKilled
        | ClusterScenario::InstalledAgain => sleep(DNS_CACHE),
        _ => sleep(SETTLE),
    }
    if matches!(
        row,
        ClusterScenario::Formation | ClusterScenario::FormationAgain
    ) {
        let started = Instant::now();
        servers.apply_manifest(manifest);
        servers.formed(SERVERS);
        return (started.elapsed().as_secs_f64(), None);
    }
    let ((writes, _), locks) = locks::hold_during(servers, || {
        servers.disturb(SERVERS, || disturb(servers, manifest, row))
    });
    (writes.seconds(), Some(Impact { writes, locks }))
}

fn disturb(servers: &TestNamespace, manifest: &str, row: ClusterScenario) {
    match row {
        ClusterScenario::Formation | ClusterScenario::FormationAgain => {}
        ClusterScenario::RollingRestart => servers.restart(),
        ClusterScenario::Drain => servers.drain(1, SLOW),
        ClusterScenario::OneKilled => servers.kill(&[1]),
        ClusterScenario::TwoKilled => servers.kill(&[0, 1]),
        ClusterScenario::TwoDeleted => servers.delete(&[0, 1]),
        ClusterScenario::AllDeleted => servers.delete(&[0, 1, 2]),
        ClusterScenario::AllKilled => servers.kill(&[0, 1, 2]),
        ClusterScenario::SlowRestart => {
            let command = json!(["sleep", SLOW.as_secs().to_string()]);
            let wait =
                json!({"name": "slow", "image": variable("CONSUL_IMAGE"), "command": command});
            servers.patch(json!({"template": {"spec": {"initContainers": [wait]}}}));
        }
        ClusterScenario::InstalledAgain => {
            servers.delete_manifest(manifest);
            servers.apply_manifest(manifest);
        }
    }
}

/// Prints a row for each measurement and setup, and returns the missed targets.
fn print_table(runs: &[ClusterRun]) -> Vec<String> {
    println!(
        "| | | runs | seconds | fewest voters | longest write pause s | each accepts writes s | lost writes | lost locks | without node check |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|--:|--:|--:|");
    let mut missed = Vec::new();
    for row in ROWS {
        for (side, formation) in SIDES {
            let Some(summary) = Summary::new(runs, row, side) else {
                continue;
            };
            println!("| {} | {side} | {summary} |", row.name());
            let mut targets = formation
                .map(|formation| summary.missed(row, formation))
                .unwrap_or_default();
            if EXAMPLES.contains(&side)
                && let Some(plain) = Summary::new(runs, row, PLAIN)
            {
                targets.extend(summary.missed_against_plain(row, &plain));
            }
            missed.extend(
                targets
                    .into_iter()
                    .map(|target| format!("{}, {side}: {target}", row.name())),
            );
        }
    }
    missed
}

impl Summary {
    fn new(runs: &[ClusterRun], row: ClusterScenario, side: &str) -> Option<Self> {
        let runs: Vec<&ClusterRun> = runs
            .iter()
            .filter(|run| run.row == row && run.side == side)
            .collect();
        let impact = || runs.iter().filter_map(|run| run.impact.as_ref());
        Some(Self {
            runs: runs.len(),
            seconds: Spread::of(runs.iter().map(|run| run.seconds))?,
            fewest_voters: impact().map(|impact| impact.writes.fewest_voters()).min(),
            pause: Spread::of(impact().map(|impact| impact.writes.longest_pause().as_secs_f64())),
            all_accept: Spread::of(
                impact().map(|impact| impact.writes.seconds_until_last_failure()),
            ),
            lost_writes: impact().map(|impact| impact.writes.lost.len()).sum(),
            locks: [0, 1].map(|kind| impact().map(|impact| impact.locks[kind]).sum()),
        })
    }

    /// Returns the target that an example missed relative to plain Consul, if any.
    fn missed_against_plain(&self, row: ClusterScenario, plain: &Self) -> Option<String> {
        let all_accept =
            |summary: &Self| summary.all_accept.map_or(f64::INFINITY, |all| all.median);
        let (is_met, target) = match row {
            ClusterScenario::OneKilled => (
                self.seconds.median <= plain.seconds.median / 2.0,
                "all vote in half of plain Consul's time",
            ),
            ClusterScenario::TwoKilled => (
                all_accept(self) <= all_accept(plain) / 3.0,
                "each server accepts writes in a third of plain Consul's time",
            ),
            _ => return None,
        };
        (!is_met || self.seconds.median.is_infinite()).then(|| target.to_owned())
    }

    /// Returns the missed targets. `formation` is the target for the median formation time in
    /// seconds.
    fn missed(&self, row: ClusterScenario, formation: f64) -> Vec<String> {
        let (seconds, graceful) = match row {
            ClusterScenario::Formation | ClusterScenario::FormationAgain => (formation, false),
            ClusterScenario::RollingRestart => (20.0, true),
            ClusterScenario::Drain => (30.0, true),
            ClusterScenario::TwoDeleted => (16.0, true),
            ClusterScenario::AllDeleted => (25.0, true),
            ClusterScenario::OneKilled
            | ClusterScenario::TwoKilled
            | ClusterScenario::AllKilled => (20.0, false),
            ClusterScenario::SlowRestart => (60.0, true),
            ClusterScenario::InstalledAgain => (15.0, false),
        };
        let is_formation = matches!(
            row,
            ClusterScenario::Formation | ClusterScenario::FormationAgain
        );
        let targets = [
            (
                self.seconds.median <= seconds,
                format!("a median of at most {seconds} s"),
            ),
            (
                !is_formation || self.seconds.max <= 2.0 * self.seconds.median,
                "no run over twice the median".to_owned(),
            ),
            (
                !graceful || self.fewest_voters >= Some(SERVERS),
                format!("never fewer than {SERVERS} voters"),
            ),
            (
                !graceful
                    || self
                        .pause
                        .is_some_and(|pause| pause.max <= MAX_PAUSE.as_secs_f64()),
                format!("no write pause over {MAX_PAUSE:?}"),
            ),
            (self.lost_writes == 0, "no lost write".to_owned()),
            (
                self.locks[1].lost == 0,
                "no lost lock without a node check".to_owned(),
            ),
        ];
        targets
            .into_iter()
            .filter(|(met, _)| !met)
            .map(|(_, target)| target)
            .collect()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            runs,
            seconds,
            fewest_voters,
            pause,
            all_accept,
            lost_writes,
            locks: [ordinary, without_node_check],
        } = self;
        let none = || "–".to_owned();
        let fewest_voters = fewest_voters.map_or_else(none, |voters| voters.to_string());
        let pause = pause.map_or_else(none, |pause| pause.to_string());
        let all_accept = all_accept.map_or_else(none, |seconds| seconds.to_string());
        write!(
            f,
            "{runs} | {seconds} | {fewest_voters} | {pause} | {all_accept} | {lost_writes} | {ordinary} | {without_node_check}"
        )
    }
}

impl ClusterScenario {
    fn name(self) -> &'static str {
        match self {
            Self::Formation => "formation",
            Self::FormationAgain => "formation again",
            Self::RollingRestart => "rolling restart",
            Self::Drain => "node drained",
            Self::OneKilled => "one killed",
            Self::TwoKilled => "two killed",
            Self::TwoDeleted => "two deleted",
            Self::AllDeleted => "all deleted",
            Self::AllKilled => "all killed",
            Self::SlowRestart => "slow restart",
            Self::InstalledAgain => "installed again",
        }
    }
}
