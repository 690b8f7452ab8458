//! `make bench-snapshot`: times `convene snapshot save` and `restore` on plain Consul servers,
//! beside the `kubectl exec` pipelines that do the same. Fails if either command is over 20% slower
//! with 500 MB or more.
//!
//! `CONVENE_BENCH_RUNS` sets the number of runs per method (default: 3), and
//! `CONVENE_BENCH_SERVERS` the number of servers (default: 3). `CONVENE_BENCH_MB` lists the sizes of
//! the random KV data in ascending order (default: 1,500). Each server needs about three times the
//! largest size in memory, and six times on disk.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use std::iter::repeat_with;
use std::process::ExitCode;
use std::time::Instant;
use support::bench::{Spread, env_or, finish_report};
use support::namespace::TestNamespace;

const VALUE_BYTES: usize = 500_000;
/// From this many megabytes on, convene may take at most [`MAX_RATIO`] times the pipeline's time.
const TARGET_MB: usize = 500;
const MAX_RATIO: f64 = 1.2;

/// Each operation with its command and its pipeline. Both verify the snapshot, and use the leader.
/// Neither restore saves the present data.
const OPERATIONS: [(&str, [&str; 2]); 2] = [
    (
        "save",
        [
            "convene snapshot save backup.snap",
            "kubectl exec $LEADER -- sh -c \
             'consul snapshot save -stale /tmp/backup >&2 && cat /tmp/backup' >new.snap &&
             gzip -t <new.snap && mv new.snap backup.snap",
        ],
    ),
    (
        "restore",
        [
            "convene snapshot restore backup.snap --yes --skip-save",
            "kubectl exec -i $LEADER -- sh -c 'cat >/tmp/backup &&
             consul snapshot inspect /tmp/backup && consul snapshot restore /tmp/backup' <backup.snap",
        ],
    ),
];

fn main() -> ExitCode {
    let count = env_or("CONVENE_BENCH_SERVERS", 3);
    let mut servers = TestNamespace::new(&[]);
    servers.stateful_set = "consul".to_owned();
    servers.apply_manifest(
        &include_str!("../tests/e2e/plain.yaml")
            .replace("replicas: 3", &format!("replicas: {count}"))
            .replace("-expect=3", &format!("-expect={count}")),
    );
    servers.wait_for_cluster(count);

    let mut missed = Vec::new();
    println!("| data | operation | `convene snapshot` (s) | pipeline (s) |\n|--:|---|--:|--:|");
    for megabytes in env_or("CONVENE_BENCH_MB", "1,500".to_owned()).split(',') {
        let megabytes: usize = megabytes.trim().parse().unwrap();
        let keys = megabytes * 1_000_000 / VALUE_BYTES;
        store(&servers, keys);
        for (operation, scripts) in OPERATIONS {
            let rounds: Vec<_> = (0..env_or("CONVENE_BENCH_RUNS", 3))
                .map(|_| scripts.map(|script| measure(&servers, count, script)))
                .collect();
            let [command, pipeline] =
                [0, 1].map(|column| Spread::of(rounds.iter().map(|it| it[column])).unwrap());
            println!("| {megabytes} MB | {operation} | {command} | {pipeline} |");
            if megabytes >= TARGET_MB && command.median > MAX_RATIO * pipeline.median {
                missed.push(format!("{operation} of {megabytes} MB is over 20% slower"));
            }
        }
        assert_eq!(servers.agents()[0].keys("large/").len(), keys);
    }
    servers.remove();
    finish_report(&missed)
}

/// Writes this many KV entries with random data.
fn store(servers: &TestNamespace, keys: usize) {
    let agent = servers.agents().swap_remove(0);
    let value: String = repeat_with(fastrand::alphanumeric)
        .take(VALUE_BYTES)
        .collect();
    for key in 0..keys {
        servers.wait_for("a write", || agent.put(&format!("large/{key}"), &value));
    }
}

/// Returns the seconds that a script takes on a settled cluster. A failed run is printed and
/// repeated, because a large restore can cause an election, and `kubectl exec` can drop output.
fn measure(servers: &TestNamespace, count: usize, script: &str) -> f64 {
    servers.retry(script, || {
        servers.wait_for_cluster(count);
        for agent in servers.agents() {
            agent.catch_up();
        }
        let leader = format!("consul-{}", servers.leader());
        let begun = Instant::now();
        servers.run_script(script, &[("LEADER", &leader)])?;
        Ok(begun.elapsed().as_secs_f64())
    })
}
