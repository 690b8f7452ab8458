//! `make bench-long-log`: does a rolling restart of three servers under read and write load.
//!
//! It first writes 1 GB (or `CONVENE_BENCH_MB`) since the last Raft snapshot, which takes a server
//! several seconds to replay at startup. Exits with 1 if, with convene, a Ready server returned a
//! response with missing data, a server became unready, or writes paused for more than 0.3 s.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use convene_network::dns::Dns;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;
use support::bench::{env_or, finish_report, setups};
use support::namespace::{SERVERS, TestNamespace, address, is_ready};
use support::wait::{in_parallel, repeat_during, runtime};

/// Consul's limit for a value is 512 KB. With smaller values, Consul would save a snapshot after
/// 16384 entries.
const VALUE_KB: usize = 500;
const LONGEST_PAUSE: Duration = Duration::from_millis(300);
const READ_EVERY: Duration = Duration::from_millis(50);
const SETTLE: Duration = Duration::from_secs(5);

/// The results of the reads. Pods are identified by UID.
#[derive(Default)]
struct Reads {
    responses: usize,
    without_data: usize,
    were_ready: BTreeSet<String>,
    /// The Pods that became unready without being terminated.
    unready: BTreeSet<String>,
}

fn main() -> ExitCode {
    println!(
        "| setup | rolling restart (s) | longest write pause (s) | responses with missing data | Pods that became unready |"
    );
    println!("|---|--:|--:|--:|--:|");
    let mut missed = Vec::new();
    for setup in setups::selected(&["convene", "plain-services"]) {
        let servers = setup.create_namespace();
        servers.apply_manifest(&setup.manifest(&servers, &[]));
        servers.wait_for_cluster(3);
        write_long_log(&servers);
        let mut reads = Reads::default();
        let (writes, _) = repeat_during(
            READ_EVERY,
            || reads.read(&servers),
            || servers.disturb(3, || servers.restart()),
        );
        writes.assert_none_lost();
        println!(
            "| `{}` | {:.1} | {:.2} | {} of {} | {} |",
            setup.name,
            writes.seconds(),
            writes.longest_pause().as_secs_f64(),
            reads.without_data,
            reads.responses,
            reads.unready.len()
        );
        let is_steady = reads.unready.is_empty() && writes.longest_pause() <= LONGEST_PAUSE;
        if setup.has_convene_run() && (reads.without_data > 0 || !is_steady) {
            missed.push("clients notice nothing".to_owned());
        }
        servers.remove();
    }
    finish_report(&missed)
}

fn write_long_log(servers: &TestNamespace) {
    let value = "x".repeat(VALUE_KB * 1000);
    for number in 0..env_or("CONVENE_BENCH_MB", 1000) * 1000 / VALUE_KB {
        servers.request_any(
            Method::PUT,
            &format!("/v1/kv/large/{}", number % 20),
            &value,
        );
    }
    let web = json!({"Node": "external", "Address": "192.0.2.1", "Service": {"Service": "web"}});
    servers.request_any(Method::PUT, "/v1/catalog/register", &web.to_string());
    servers.request_any(Method::PUT, "/v1/kv/last", "1");
    sleep(SETTLE);
}

impl Reads {
    /// Queries each Ready server for data that was written before the restart.
    fn read(&mut self, servers: &TestNamespace) {
        let uid = |pod: &Value| pod["metadata"]["uid"].to_string();
        let (ready, others): (Vec<_>, Vec<_>) =
            servers.pods(SERVERS).into_iter().partition(is_ready);
        let running = others
            .iter()
            .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        self.unready
            .extend(running.map(uid).filter(|uid| self.were_ready.contains(uid)));
        self.were_ready.extend(ready.iter().map(uid));
        let responses = in_parallel(ready.iter().filter_map(address), |ip| has_data(servers, ip));
        for has_data in responses.into_iter().flatten().flatten() {
            self.responses += 1;
            self.without_data += usize::from(!has_data);
        }
    }
}

/// Returns whether a server's local state has the KV entry, and whether its DNS resolves the
/// service. `None` means no response.
fn has_data(servers: &TestNamespace, ip: IpAddr) -> [Option<bool>; 2] {
    let key = match servers.agent(ip).status("/v1/kv/last?stale") {
        Some(200) => Some(true),
        Some(404) => Some(false),
        _ => None,
    };
    let records = runtime().block_on(async {
        let dns = Dns::new(&[SocketAddr::new(ip, 8600)]);
        dns.addresses("web.service.consul.").await
    });
    [key, records.ok().map(|records| !records.is_empty())]
}
