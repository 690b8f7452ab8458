//! Keeps a blocking query open on a client, so that the client notices when its server stops.
//!
//! An idle client keeps its dead connection to a restarted server. Consul retries only reads, so
//! the next write on that connection fails with "stream closed". If that write is a check's result,
//! the catalog is wrong until the next anti-entropy run. An open read fails first, and replaces the
//! connection.
//!
//! The result is ignored, so it affects no probe or repair.

use convene_consul::AgentClient;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long each query blocks. It is short, so that the query follows the client's rebalancing.
const WAIT: Duration = Duration::from_secs(5);
/// The delay after a query that failed or returned early.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Repeats the query until this future is dropped.
pub(super) async fn keep_open(agent: &AgentClient) -> Infallible {
    loop {
        let started = Instant::now();
        let result = agent.block_on_server(WAIT).await;
        if result.is_err() || started.elapsed() < WAIT {
            sleep(RETRY_DELAY).await;
        }
    }
}
