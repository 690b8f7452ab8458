//! `make bench-idle`: measures the CPU time and resident memory of convene and the agent in an idle
//! cluster, next to plain Consul.
//!
//! Prints a Markdown table with the median and range of the three servers. `CONVENE_BENCH_SECONDS`
//! sets how long each setup is measured (default: 60).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::{Spread, env_or, finish_report, setups};
use support::namespace::TestNamespace;

const SERVERS: usize = 3;
/// The delay after formation, which keeps startup work out of the measurement.
const SETTLE: Duration = Duration::from_secs(15);
/// The unit of CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A process's resource usage at one moment.
struct Usage {
    at: Instant,
    cpu_seconds: f64,
    resident_mb: f64,
}

fn main() -> ExitCode {
    let duration = Duration::from_secs(env_or("CONVENE_BENCH_SECONDS", 60));
    println!("| setup | process | CPU (millicores) | resident memory (MB) |\n|---|---|--:|--:|");
    for setup in setups::selected(&["convene", "plain-services"]) {
        let servers = setup.create_namespace();
        servers.apply_manifest(&setup.manifest(&servers, &[]));
        servers.wait_for_cluster(SERVERS);
        sleep(SETTLE);
        let mut processes = vec!["consul"];
        processes.extend(setup.has_convene_run().then_some("convene"));
        let sample = |process: &&str| -> [Usage; SERVERS] {
            std::array::from_fn(|ordinal| Usage::read(&servers, ordinal, process))
        };
        let before: Vec<_> = processes.iter().map(sample).collect();
        sleep(duration);
        for (process, before) in processes.iter().zip(before) {
            let after = sample(process);
            let cpu = after.iter().zip(&before).map(|(after, before)| {
                1000.0 * (after.cpu_seconds - before.cpu_seconds)
                    / (after.at - before.at).as_secs_f64()
            });
            let cpu = Spread::of(cpu).unwrap();
            let memory = Spread::of(after.iter().map(|usage| usage.resident_mb)).unwrap();
            println!("| `{}` | {process} | {cpu:.0} | {memory:.0} |", setup.name);
        }
        servers.remove();
    }
    finish_report(&[])
}

impl Usage {
    /// Reads the usage of the process with this name in a server's container.
    fn read(servers: &TestNamespace, ordinal: usize, process: &str) -> Self {
        let command = format!("cd /proc/$(pidof {process}) && cat stat && grep VmRSS status");
        let output = servers.exec(&servers.pod(ordinal), &command).unwrap();
        let fields: Vec<&str> = output.split_whitespace().collect();
        let number = |index: usize| fields[index].parse::<f64>().unwrap();
        // See proc_pid_stat(5) for `utime` and `stime`. The output ends with `VmRSS: N kB`.
        let (user, system, resident_kib) = (number(13), number(14), number(fields.len() - 2));
        Self {
            at: Instant::now(),
            cpu_seconds: (user + system) / TICKS_PER_SECOND,
            resident_mb: resident_kib * 1024.0 / 1e6,
        }
    }
}
