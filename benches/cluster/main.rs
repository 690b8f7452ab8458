//! `make bench-cluster`: measures how long servers on Kubernetes take to all become Ready voters,
//! both at cluster formation and after restarts and failures. It also reports what applications
//! see in the meantime: failed requests, stalls, wrong answers, lost locks and, if `vault` is on
//! PATH, Vault's outages. Servers with convene are compared with plain Consul, both behind per-Pod
//! Services and configured like HashiCorp's chart. The rows that kill a server need root, and nodes
//! on this host.
//!
//! Prints Markdown tables and any missed targets, and exits with 1 if there are any.
//! `CONVENE_BENCH_RUNS` sets the number of runs (default: 5). `CONVENE_BENCH_SIDES` and
//! `CONVENE_BENCH_ROWS` select a subset, such as `convene,chart-shaped` and `formation,rolling
//! restart`. `CONVENE_BENCH_AT_ONCE` sets how many clusters are measured concurrently (default: 1).
//! `CONVENE_BENCH_POD_DELAY` sets the seconds that a slow restart adds to each Pod (default: 40).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

mod agents;
mod answers;
mod applications;
mod client;
mod lookups;
mod report;
mod scenario;
mod vault;

use agents::{ClientForm, OtherClients, count_failed_writes};
use applications::{Applications, Route};
use report::{ClusterRun, Impact, LOCKS, SETUPS, missed_targets, print_tables};
use scenario::{ClusterScenario, ROWS, SERVERS, disturb};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::setups::{self, BenchSetup};
use support::bench::{env_or, env_subset, finish_report, locks};
use support::namespace::TestNamespace;
use support::wait::in_parallel;

/// How long to wait for a cluster. Without convene, some clusters never recover.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The delay between measurements, which lets Kubernetes settle.
const SETTLE: Duration = Duration::from_secs(5);
/// The TTL of the CoreDNS cache. If all Pods are replaced within this time of the last measurement,
/// DNS returns only stale addresses.
const DNS_CACHE: Duration = Duration::from_secs(30);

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
    print_tables(&runs, &setups);
    if !vault::is_installed() {
        println!("Vault's rows were left out, because `vault` is not on PATH.");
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
    // A client in the gossip pool would defeat `locks`.
    let routes = if setup.name == LOCKS {
        &[Route::Service][..]
    } else {
        &Route::ALL
    };
    let quiet_form = if setup.has_convene() {
        ClientForm::ConveneRun
    } else {
        ClientForm::Plain
    };
    let (mut applications, mut clients) = (Vec::new(), OtherClients::default());
    for row in rows.iter().copied() {
        // Other setups need an operator to remove a dead voter, or leave that to autopilot.
        if row.removes_a_server() && !setup.reads_stateful_set() {
            continue;
        }
        let measured = catch_unwind(AssertUnwindSafe(|| {
            if applications.is_empty() && !row.is_formation() {
                applications = routes
                    .iter()
                    .map(|route| Applications::start(&servers, *route))
                    .collect();
                if routes.contains(&Route::ClientAgent) {
                    clients = OtherClients::start(&servers, quiet_form);
                }
            }
            measure(&servers, &manifest, row, &applications, &clients)
        }));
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
    drop(applications);
    servers.remove();
    runs
}

/// Runs a measurement once. Returns the seconds until all servers were Ready voters, and the impact
/// on applications.
fn measure(
    servers: &TestNamespace,
    manifest: &str,
    row: ClusterScenario,
    applications: &[Applications],
    clients: &OtherClients,
) -> (f64, Option<Impact>) {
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
    if row.is_formation() {
        let started = Instant::now();
        servers.apply_manifest(manifest);
        servers.wait_for_cluster(SERVERS);
        return (started.elapsed().as_secs_f64(), None);
    }
    let (mut result, mut observed, mut failed_lookups) = (None, None, 0);
    let service = applications.iter().find(|it| it.route == Route::Service);
    let (service, moving_client) = (service.unwrap().consul, clients.moving.as_ref());
    // The quiet clients also write during the reader's aftermath, because a dead connection can
    // outlast the disturbance.
    let quiet_failures = count_failed_writes(&clients.quiet, &mut || {
        observed = Some(answers::count_during(
            servers,
            service,
            moving_client,
            || {
                applications::observe(applications, &mut || {
                    failed_lookups = lookups::count_failures(service.ip(), || {
                        result = Some(locks::hold_during(servers, || {
                            servers.disturb(SERVERS, || disturb(servers, manifest, row))
                        }));
                    });
                })
            },
        ));
    });
    let (routes, wrong_answers) = observed.unwrap();
    let ((writes, _), locks) = result.unwrap();
    (
        writes.seconds(),
        Some(Impact {
            writes,
            locks,
            routes,
            quiet_failures: (!clients.quiet.is_empty()).then_some(quiet_failures),
            failed_lookups,
            wrong_answers,
        }),
    )
}
