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
/// The delay after a query that failed, or after too many that returned early.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How many early responses in a row are repeated immediately. A stopping server completes its
/// blocking queries before it closes the connection, so only the next query notices the stop.
const MAX_EARLY_RESPONSES: u32 = 3;

/// Repeats the query until this future is dropped.
pub(super) async fn keep_open(agent: &AgentClient) -> Infallible {
    let mut pacing = Pacing::default();
    loop {
        let started = Instant::now();
        let result = agent.block_on_server(WAIT).await;
        sleep(pacing.delay_after(result.ok().map(|()| started.elapsed()))).await;
    }
}

#[derive(Default)]
struct Pacing {
    early_responses: u32,
}

impl Pacing {
    /// Returns the delay before the next query. `latency` is `None` if the last one failed.
    fn delay_after(&mut self, latency: Option<Duration>) -> Duration {
        match latency {
            Some(latency) if latency >= WAIT => self.early_responses = 0,
            Some(_) if self.early_responses < MAX_EARLY_RESPONSES => self.early_responses += 1,
            Some(_) | None => return RETRY_DELAY,
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_or_a_series_of_early_responses_delays_the_next_query() {
        let (full, early) = (Some(WAIT), Some(WAIT / 2));
        let mut pacing = Pacing::default();
        let delays = [full, None, early, early, early, early, early, full, early]
            .map(|latency| pacing.delay_after(latency).as_secs());
        assert_eq!(delays, [0, 5, 0, 0, 0, 5, 5, 0, 0]);
    }
}
