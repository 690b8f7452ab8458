//! Counts wrong answers: stale reads that deny a KV entry from before the disturbance. A restarted
//! server gives them until it has the leader's log.

use reqwest::{Client, StatusCode};
use std::net::SocketAddr;
use std::time::Duration;
use support::namespace::TestNamespace;
use support::wait::{repeat_during, runtime};
use tokio::task::JoinSet;

const KEY: &str = "old";
const INTERVAL: Duration = Duration::from_millis(100);
/// Short, so that a server that is gone does not delay the reads of the others.
const TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Default)]
pub struct WrongAnswers {
    pub through_service: usize,
    pub at_servers: usize,
}

/// Reads through `service` and at each server until `disturb` returns. One right answer proves
/// nothing, because a server forwards reads until the leader's first heartbeat.
pub fn count_during<T>(
    servers: &TestNamespace,
    service: SocketAddr,
    disturb: impl FnOnce() -> T,
) -> (T, WrongAnswers) {
    servers.wait_for("the old entry", || {
        let agents = servers.agents();
        agents.iter().any(|it| it.put(KEY, "x")) && agents.iter().all(|it| it.has(KEY))
    });
    let runtime = runtime();
    // Each read needs a new connection, so that the Service chooses a server again.
    let client = Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .pool_max_idle_per_host(0)
        .timeout(TIMEOUT)
        .build()
        .unwrap();
    let mut wrong = WrongAnswers::default();
    let read_all = || {
        let addresses = servers.agents().into_iter().map(|agent| agent.address);
        let reads = addresses
            .chain([service])
            .map(|it| denied_by(client.clone(), it));
        let denials = runtime.block_on(async { JoinSet::from_iter(reads).join_all().await });
        for address in denials.into_iter().flatten() {
            if address == service {
                wrong.through_service += 1;
            } else {
                wrong.at_servers += 1;
            }
        }
    };
    let result = repeat_during(INTERVAL, read_all, disturb);
    (result, wrong)
}

/// Returns `address` if it responds that the entry does not exist.
async fn denied_by(client: Client, address: SocketAddr) -> Option<SocketAddr> {
    let request = client.get(format!("http://{address}/v1/kv/{KEY}?stale"));
    (request.send().await.ok()?.status() == StatusCode::NOT_FOUND).then_some(address)
}
