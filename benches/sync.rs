//! `make bench-sync`: queries Consul for the `web` service 20 times a second, and measures how
//! disturbances affect the results. `web` has five Pods on three nodes.
//!
//! Prints a Markdown table. An argument selects the disturbances whose names contain it. The nodes
//! must run on this host, because the bench kills processes on them.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::{Command, ExitCode};
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::bench::finish_report;
use support::command::{cluster, run};
use support::namespace::{TestNamespace, items};
use support::wait::{in_parallel, repeat_during};

const REPLICAS: usize = 5;
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a Pod may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long after a disturbance its effects are still measured.
const SETTLE: Duration = Duration::from_secs(5);
/// How long the lost node stays down.
const NODE_LOST: Duration = Duration::from_secs(40);
/// A generous timeout for a rollout of `web`.
const ROLLOUT_S: u64 = 60;
const WEB: &str = include_str!("../tests/e2e/web.yaml");

type Scenario = fn(&TestNamespace);

/// Statistics of the client's queries during one disturbance.
#[derive(Default)]
struct QueryStats {
    responses: usize,
    empty: usize,
    /// The number of responses that listed a Pod that did not accept a connection.
    stale: usize,
    fewest: usize,
    /// How long the responses listed fewer instances than the application has Pods.
    missing: Duration,
    stale_for: Duration,
    lasted: Duration,
}

fn main() -> ExitCode {
    let (servers, _) = TestNamespace::with_running_cluster(&[]);
    servers.allow_root();
    // All nodes share this host, so only one client could bind host port 8500.
    let clients = servers.render("deploy/client", &["sync"], json!([]));
    servers.apply_manifest(&clients.replace("hostPort: 8500", ""));
    servers.wait_for_rollout("daemonset/consul-client");
    let katalog = WEB
        .replace("convene.dev/", "katalog-sync.wish.com/")
        .replace(
            "      readinessGates: [{conditionType: katalog-sync.wish.com/registered}]\n",
            "",
        );
    println!(
        "| | answers | without an instance | with a Pod that does not serve | fewest instances | instances missing s | lasted s |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|");
    let only = std::env::args()
        .skip(1)
        .find(|argument| !argument.starts_with('-'))
        .unwrap_or_default();
    let mut missed = Vec::new();
    let updates = [
        ("rolling update", WEB),
        ("the same with katalog-sync's annotations", &katalog),
    ];
    for (name, manifest) in updates.into_iter().filter(|(name, _)| name.contains(&only)) {
        apply(&servers, manifest);
        let stats = measure(&servers, |servers| roll(servers, "deployment/web"));
        stats.print(name);
        if stats.empty + stats.stale > 0 {
            missed.push(format!("{name}: the client notices nothing"));
        }
    }
    apply(&servers, WEB);
    let disturbances: [(&str, Scenario); 4] = [
        ("all clients replaced", |servers| {
            roll(servers, "daemonset/consul-client")
        }),
        ("`sync` killed on all nodes", kill_sync),
        ("all servers restarted", |servers| {
            roll(servers, "statefulset/consul-server")
        }),
        ("a node lost", kill_node),
    ];
    for (name, disturb) in disturbances {
        if name.contains(&only) {
            measure(&servers, disturb).print(name);
        }
    }
    println!();
    if only.is_empty() {
        roll_without_clients(&servers, "with the gate", WEB);
        roll_without_clients(&servers, "without it", &katalog);
    }
    servers.kubectl("delete clusterrole,clusterrolebinding consul-sync");
    servers.remove();
    finish_report(&missed)
}

fn apply(servers: &TestNamespace, manifest: &str) {
    servers.apply_manifest(manifest);
    servers.wait_for_rollout("deployment/web");
    sleep(SETTLE);
}

fn roll(servers: &TestNamespace, workload: &str) {
    servers.kubectl(&format!("rollout restart {workload}"));
    servers.wait_for_rollout(workload);
}

fn roll_without_clients(servers: &TestNamespace, name: &str, manifest: &str) {
    apply(servers, manifest);
    select_nodes(servers, json!({"no": "node"}));
    servers.kubectl("rollout restart deployment/web");
    let timeout = format!("--timeout={ROLLOUT_S}s");
    match servers.try_kubectl(&["rollout", "status", "deployment/web", &timeout]) {
        Ok(_) => println!("- A rollout without clients, {name}: ended."),
        Err(_) => println!("- A rollout without clients, {name}: waited for {ROLLOUT_S} s."),
    }
    select_nodes(servers, Value::Null);
    servers.wait_for_rollout("deployment/web");
}

/// Restricts the clients to the nodes with these labels, and waits until that is done.
fn select_nodes(servers: &TestNamespace, selector: Value) {
    let change = json!({"spec": {"template": {"spec": {"nodeSelector": selector}}}});
    servers.kubectl(&format!("patch daemonset consul-client -p {change}"));
    servers.wait_for_rollout("daemonset/consul-client");
    sleep(SETTLE);
}

fn kill_node(servers: &TestNamespace) {
    cluster(&["kill-node", "3"]);
    sleep(NODE_LOST);
    cluster(&["up"]);
    servers.wait_for_rollout("daemonset/consul-client");
}

/// Kills the `convene sync` processes in this bench's Pods. The kubelet restarts them.
fn kill_sync(servers: &TestNamespace) {
    let pods = servers.kubectl("get pods -l app.kubernetes.io/component=client -o name");
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let read =
            |name: &str| std::fs::read_to_string(entry.path().join(name)).unwrap_or_default();
        let host = read("environ")
            .split('\0')
            .find_map(|one| one.strip_prefix("HOSTNAME=").map(str::to_owned));
        let is_ours = host.is_some_and(|host| pods.lines().any(|pod| pod == format!("pod/{host}")));
        if is_ours && read("cmdline").ends_with("convene\0sync\0") {
            run(Command::new("kill").arg("-KILL").arg(entry.file_name())).unwrap();
        }
    }
}

/// Measures the client's queries during a disturbance and for [`SETTLE`] afterwards.
fn measure(servers: &TestNamespace, disturb: Scenario) -> QueryStats {
    let mut stats = QueryStats {
        fewest: REPLICAS,
        ..QueryStats::default()
    };
    // The addresses of the per-Pod Services are stable across restarts.
    let voters = servers.wait_for_voters(3);
    let (begun, mut last) = (Instant::now(), Instant::now());
    let query = || {
        let mut agents = voters.iter().map(|voter| servers.agent(voter.ip));
        let response = agents.find_map(|agent| agent.get("/v1/health/service/web?passing"));
        let since = std::mem::replace(&mut last, Instant::now()).elapsed();
        if let Some(response) = response {
            stats.add(&response, since);
        }
    };
    repeat_during(QUERY_INTERVAL, query, || {
        disturb(servers);
        sleep(SETTLE);
    });
    stats.lasted = begun.elapsed().saturating_sub(SETTLE);
    stats
}

impl QueryStats {
    /// Records a response that arrived `since` after the previous query.
    fn add(&mut self, response: &Value, since: Duration) {
        let serve = in_parallel(items(response), |instance| {
            let ip: IpAddr = instance["Service"]["Address"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
            TcpStream::connect_timeout(&SocketAddr::new(ip, 8080), CONNECT_TIMEOUT).is_ok()
        });
        self.responses += 1;
        self.fewest = self.fewest.min(serve.len());
        self.empty += usize::from(serve.is_empty());
        if serve.len() < REPLICAS {
            self.missing += since;
        }
        if serve.contains(&false) {
            self.stale += 1;
            self.stale_for += since;
        }
    }

    fn print(&self, name: &str) {
        let Self {
            responses,
            empty,
            stale,
            fewest,
            missing,
            stale_for,
            lasted,
        } = self;
        let seconds = |time: &Duration| format!("{:.1}", time.as_secs_f64());
        let (missing, stale_for, lasted) = (seconds(missing), seconds(stale_for), seconds(lasted));
        println!(
            "| {name} | {responses} | {empty} | {stale} ({stale_for} s) | {fewest} | {missing} | {lasted} |"
        );
    }
}
