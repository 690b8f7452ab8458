//! Counts wrong answers: stale reads that deny a KV entry from before the disturbance. A restarted
//! server gives them until it has the leader's log.

use reqwest::{Client, StatusCode};
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::agent::AgentApi;
use support::namespace::TestNamespace;
use support::wait::{repeat_during, runtime, until};
use tokio::task::JoinSet;

const KEY: &str = "old";
const INTERVAL: Duration = Duration::from_millis(100);
/// Short, so that a server that is gone does not delay the reads of the others.
const TIMEOUT: Duration = Duration::from_millis(300);
/// How long to keep reading after the disturbance. Without convene, the last server is Ready before
/// its wrong answers begin.
const AFTERMATH: Duration = Duration::from_secs(12);
/// How often the client agent is moved to its next server.
const MOVE_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than the 7 s for which a client agent retries a read.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
pub struct WrongAnswers {
    pub through_service: usize,
    pub at_servers: usize,
    /// `None` if the setup has no client agents.
    pub through_client: Option<ClientReads>,
}

#[derive(Clone, Copy, Default)]
pub struct ClientReads {
    pub wrong: usize,
    pub failed: usize,
    /// The longest time between two answers. A read that hangs counts as only one failure.
    pub longest_stall: Duration,
}

/// Reads through `service`, through `client_agent` and at each server, until shortly after
/// `disturb` returns. One right answer proves nothing, because a server forwards reads until the
/// leader's first heartbeat.
pub fn count_during<T>(
    servers: &TestNamespace,
    service: SocketAddr,
    client_agent: Option<&AgentApi>,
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
    let work = || {
        let result = disturb();
        sleep(AFTERMATH);
        result
    };
    let (result, through_client) = repeat_during(INTERVAL, read_all, || match client_agent {
        Some(agent) => {
            let (result, reads) = read_through_client(agent, work);
            (result, Some(reads))
        }
        None => (work(), None),
    });
    wrong.through_client = through_client;
    (result, wrong)
}

/// Reads through a client agent that keeps changing its server, as it does after any failed
/// request.
fn read_through_client<T>(agent: &AgentApi, work: impl FnOnce() -> T) -> (T, ClientReads) {
    let agent = AgentApi {
        timeout: CLIENT_TIMEOUT,
        ..agent.clone()
    };
    until("the client agent", || agent.has(KEY).then_some(()));
    let mut reads = ClientReads::default();
    let mut last_answer = Instant::now();
    let read = || {
        let status = agent.status(&format!("/v1/kv/{KEY}?stale"));
        reads.longest_stall = reads.longest_stall.max(last_answer.elapsed());
        match status {
            Some(200 | 404) => last_answer = Instant::now(),
            _ => reads.failed += 1,
        }
        reads.wrong += usize::from(status == Some(404));
    };
    let move_on = || _ = agent.status("/v1/catalog/nodes?dc=nowhere");
    let result = repeat_during(MOVE_INTERVAL, move_on, || {
        repeat_during(INTERVAL, read, work)
    });
    (result, reads)
}

/// Returns `address` if it responds that the entry does not exist.
async fn denied_by(client: Client, address: SocketAddr) -> Option<SocketAddr> {
    let request = client.get(format!("http://{address}/v1/kv/{KEY}?stale"));
    (request.send().await.ok()?.status() == StatusCode::NOT_FOUND).then_some(address)
}
