//! `make bench-rescue`: after three plain Consul servers lose two disks, measures the time until
//! writes succeed again and until all servers are voters.
//!
//! Compares `convene rescue --yes` with the steps in HashiCorp's guide, scripted with no delays and
//! no backup. Fails if a KV entry is lost.
//!
//! `CONVENE_BENCH_RUNS` sets the number of runs per method (default: 3). `CONVENE_BENCH_MB` adds
//! that many megabytes of random KV data.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use serde_json::json;
use std::iter::repeat_with;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use support::agent::AgentApi;
use support::bench::{Spread, env_or, finish_report};
use support::namespace::TestNamespace;
use support::wait::within;

const VALUE_BYTES: usize = 500_000;
const KEYS: usize = 50;
/// After HashiCorp's steps, a server may never rejoin. Times beyond this timeout are reported as
/// infinite.
const VOTE_TIMEOUT: Duration = Duration::from_secs(180);

type RecoveryMethod = fn(&TestNamespace);

fn main() -> ExitCode {
    let repairs: [(&str, RecoveryMethod); 2] = [
        ("`convene rescue --yes`", by_rescue),
        ("HashiCorp's steps", by_hand),
    ];
    let rounds: Vec<_> = (0..env_or("CONVENE_BENCH_RUNS", 3))
        .map(|_| repairs.map(|(_, repair)| measure(repair)))
        .collect();
    println!("| method | first write (s) | all voters (s) |\n|---|--:|--:|");
    for (row, (name, _)) in repairs.iter().enumerate() {
        let [wrote, voted] =
            [0, 1].map(|column| Spread::of(rounds.iter().map(|round| round[row][column])).unwrap());
        println!("| {name} | {wrote} | {voted} |");
    }
    finish_report(&[])
}

fn by_rescue(servers: &TestNamespace) {
    servers.sh("convene rescue --yes");
}

/// Writes a `peers.json` that lists only the first server, and restarts its agent.
fn by_hand(servers: &TestNamespace) {
    let id = servers
        .exec("consul-0", "cat /consul/data/node-id")
        .unwrap();
    let address = format!("{}:8300", servers.addresses()[0]);
    let peers = json!([{"id": id, "address": address, "non_voter": false}]);
    let write = format!("echo '{peers}' >/consul/data/raft/peers.json");
    servers.exec("consul-0", &write).unwrap();
    // The container exits while the command is running.
    let _ = servers.exec("consul-0", "kill $(pidof consul)");
}

/// Returns the seconds until the first write, and until all servers vote.
fn measure(repair: RecoveryMethod) -> [f64; 2] {
    let mut servers = TestNamespace::new(&[]);
    servers.stateful_set = "consul".to_owned();
    servers.poll_interval = Duration::from_millis(100);
    let survivor = lose_two_disks(&servers);
    let begun = Instant::now();
    let seconds = || begun.elapsed().as_secs_f64();
    let times = std::thread::scope(|scope| {
        scope.spawn(|| repair(&servers));
        let wrote = servers.until("a write", || survivor.put("after", "x").then(seconds));
        let voted = within(VOTE_TIMEOUT, servers.poll_interval, || {
            (survivor.voters()?.len() == 3).then(seconds)
        });
        [wrote, voted.unwrap_or(f64::INFINITY)]
    });
    assert_eq!(survivor.keys("before/").len(), KEYS);
    eprintln!("{times:.1?}");
    servers.remove();
    times
}

/// Starts a cluster, writes KV entries, and deletes two PVCs. Returns the surviving server.
fn lose_two_disks(servers: &TestNamespace) -> AgentApi {
    servers.apply_manifest(include_str!("../tests/e2e/plain.yaml"));
    servers.wait_for_cluster(3);
    let first = servers.agents().swap_remove(0);
    for key in 0..KEYS {
        servers.wait_for("a write", || first.put(&format!("before/{key}"), "x"));
    }
    let value: String = repeat_with(fastrand::alphanumeric)
        .take(VALUE_BYTES)
        .collect();
    for key in 0..env_or("CONVENE_BENCH_MB", 0) * 1_000_000 / VALUE_BYTES {
        servers.wait_for("a write", || first.put(&format!("large/{key}"), &value));
    }
    servers.kubectl("delete pvc data-consul-1 data-consul-2 --wait=false");
    servers.kill(&[1, 2]);
    servers.wait_for("three servers without a leader", || {
        let has_none = |agent: &&AgentApi| agent.get("/v1/status/leader") == Some(json!(""));
        servers.agents().iter().filter(has_none).count() == 3
    });
    first
}
