//! `make bench-cluster`: measures how long servers on Kubernetes take to all become Ready voters,
//! both at cluster formation and after restarts and failures. It also counts the locks that
//! applications lose in the meantime. Servers with convene are compared with plain Consul, both
//! behind per-Pod Services and configured like HashiCorp's chart.
//!
//! Prints Markdown tables and any missed targets, and exits with 1 if there are any.
//! `CONVENE_BENCH_RUNS` sets the number of runs (default: 5). `CONVENE_BENCH_SIDES` and
//! `CONVENE_BENCH_ROWS` select a subset, such as `convene,chart-shaped` and `formation,rolling
//! restart`. `CONVENE_BENCH_AT_ONCE` sets how many clusters are measured concurrently (default: 1).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use serde_json::json;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::locks::{self, LostSessions};
use support::bench::setups::{self, BenchSetup};
use support::bench::{Spread, env_or, env_subset, finish_report};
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
const SETUPS: [(&str, Option<f64>); 10] = [
    ("convene", Some(7.0)),
    ("init-container", Some(10.0)),
    ("locks", Some(7.0)),
    ("entrypoint-dns", None),
    ("init-container-selector", None),
    ("entrypoint-injected", None),
    ("init-container-injected", None),
    (PLAIN_SERVICES, None),
    (CHART_SHAPED, None),
    ("chart-shaped-fast", None),
];

/// The setups whose servers get new addresses after a kill. They must beat [`CHART_SHAPED`].
const EXAMPLES: [&str; 2] = ["entrypoint-dns", "init-container-selector"];
const CHART_SHAPED: &str = "chart-shaped";
/// The fastest setup without convene, and the baseline for a rollout of `deploy/server`.
const PLAIN_SERVICES: &str = "plain-services";
/// The targets for a rollout of `deploy/server`: its duration relative to [`PLAIN_SERVICES`], and
/// its longest write pause in seconds.
const MAX_ROLLOUT_RATIO: f64 = 1.1;
const MAX_ROLLOUT_PAUSE_S: f64 = 0.3;

/// Formats one figure of a summary. Returns `None` if the scenario does not measure it.
type Figure = fn(&Summary) -> Option<String>;

/// The tables to print, by title.
const TABLES: [(&str, Figure); 7] = [
    ("seconds until all are Ready voters", |summary| {
        Some(summary.seconds.to_string())
    }),
    ("longest write pause in seconds", |summary| {
        summary.pause.map(|pause| pause.to_string())
    }),
    ("seconds until every server accepts writes", |summary| {
        summary.all_accept.map(|seconds| seconds.to_string())
    }),
    ("fewest voters", |summary| {
        summary.fewest_voters.map(|voters| voters.to_string())
    }),
    ("lost writes", |summary| {
        summary.pause.map(|_| summary.lost_writes.to_string())
    }),
    ("lost locks", |summary| {
        summary.pause.map(|_| summary.locks[0].to_string())
    }),
    ("lost locks without a node check", |summary| {
        summary.pause.map(|_| summary.locks[1].to_string())
    }),
];

/// One run of a measurement.
struct ClusterRun {
    setup: &'static str,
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
    let rounds: usize = env_or("CONVENE_BENCH_RUNS", 5);
    let concurrency: usize = env_or("CONVENE_BENCH_AT_ONCE", 1);
    let setups = setups::selected(&SETUPS.map(|(name, _)| name));
    let names = env_subset("CONVENE_BENCH_ROWS", &ROWS.map(ClusterScenario::name));
    // The formation always runs, since every other measurement needs its cluster.
    let rows: Vec<ClusterScenario> = ROWS
        .into_iter()
        .filter(|row| *row == ClusterScenario::Formation || names.contains(&row.name()))
        .collect();
    assert!(
        concurrency == 1 || !rows.contains(&ClusterScenario::Drain),
        "CONVENE_BENCH_AT_ONCE: a drained node would disturb all clusters"
    );
    let clusters = Mutex::new(setups.repeat(rounds).into_iter());
    let next = || clusters.lock().unwrap().next();
    let runs = in_parallel(0..concurrency, |_| {
        let runs = std::iter::from_fn(next).flat_map(|setup| measure_cluster(setup, &rows));
        runs.collect::<Vec<_>>()
    });
    let runs: Vec<ClusterRun> = runs.into_iter().flatten().collect();
    let setups: Vec<&str> = setups.iter().map(|setup| setup.name).collect();
    for (title, figure) in TABLES {
        print_table(title, figure, &runs, &setups);
    }
    println!("Medians and ranges of {rounds} runs, {concurrency} at a time.");
    finish_report(&missed_targets(&runs))
}

/// Creates a cluster, and runs the measurements until one fails.
fn measure_cluster(setup: &BenchSetup, rows: &[ClusterScenario]) -> Vec<ClusterRun> {
    let mut servers = setup.create_namespace();
    servers.deadline = TIMEOUT;
    let manifest = setup.manifest(&servers, &[]);
    let mut runs = Vec::new();
    for row in rows.iter().copied() {
        let measured = catch_unwind(AssertUnwindSafe(|| measure(&servers, &manifest, row)));
        let (seconds, impact) = measured.unwrap_or((f64::INFINITY, None));
        let pause = impact.as_ref().map(|impact| impact.writes.longest_pause());
        let (name, pause) = (row.name(), pause.unwrap_or_default());
        eprintln!(
            "{}: {name}: {seconds:.1} s, longest write pause {pause:.1?}",
            setup.name
        );
        runs.push(ClusterRun {
            setup: setup.name,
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
        servers.wait_for_cluster(SERVERS);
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

/// Prints one figure, with a row for each scenario and a column for each setup.
fn print_table(title: &str, figure: Figure, runs: &[ClusterRun], setups: &[&str]) {
    println!("| {title} | `{}` |", setups.join("` | `"));
    println!("|---|{}", "--:|".repeat(setups.len()));
    for row in ROWS {
        let cell = |setup: &&str| figure(&Summary::new(runs, row, setup)?);
        let cells: Vec<Option<String>> = setups.iter().map(cell).collect();
        if cells.iter().any(Option::is_some) {
            let cells: Vec<&str> = cells
                .iter()
                .map(|it| it.as_deref().unwrap_or("–"))
                .collect();
            println!("| {} | {} |", row.name(), cells.join(" | "));
        }
    }
    println!();
}

fn missed_targets(runs: &[ClusterRun]) -> Vec<String> {
    let mut missed = Vec::new();
    for row in ROWS {
        for (setup, formation) in SETUPS {
            let Some(summary) = Summary::new(runs, row, setup) else {
                continue;
            };
            let mut targets = formation
                .map(|formation| summary.missed(row, formation))
                .unwrap_or_default();
            if EXAMPLES.contains(&setup)
                && let Some(plain) = Summary::new(runs, row, CHART_SHAPED)
            {
                targets.extend(summary.missed_against_plain(row, &plain));
            }
            if (row, setup) == (ClusterScenario::RollingRestart, "convene") {
                let baseline = Summary::new(runs, row, PLAIN_SERVICES);
                targets.extend(summary.missed_in_rollout(baseline.as_ref()));
            }
            missed.extend(
                targets
                    .into_iter()
                    .map(|target| format!("{}, {setup}: {target}", row.name())),
            );
        }
    }
    missed
}

impl Summary {
    fn new(runs: &[ClusterRun], row: ClusterScenario, setup: &str) -> Option<Self> {
        let runs: Vec<&ClusterRun> = runs
            .iter()
            .filter(|run| run.row == row && run.setup == setup)
            .collect();
        let impact = || runs.iter().filter_map(|run| run.impact.as_ref());
        Some(Self {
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

    /// Returns the rollout targets that `deploy/server` missed. `baseline` is `None` if
    /// [`PLAIN_SERVICES`] was not measured.
    fn missed_in_rollout(&self, baseline: Option<&Self>) -> Vec<String> {
        let mut missed = Vec::new();
        if baseline.is_some_and(|it| self.seconds.median > MAX_ROLLOUT_RATIO * it.seconds.median) {
            missed.push(format!(
                "at most {MAX_ROLLOUT_RATIO} times as long as {PLAIN_SERVICES}"
            ));
        }
        if self
            .pause
            .is_none_or(|pause| pause.max > MAX_ROLLOUT_PAUSE_S)
        {
            missed.push(format!("no write pause over {MAX_ROLLOUT_PAUSE_S} s"));
        }
        missed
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
