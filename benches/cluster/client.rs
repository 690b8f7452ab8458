//! An HTTP client like that of a simple application: one request at a time, on a keep-alive
//! connection, without retries.

use reqwest::{Client, RequestBuilder};
use std::time::{Duration, Instant};
use support::wait::{repeat_during, runtime};

/// Longer than Consul's own timeouts, so that those show up as stalls.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What the client observed.
#[derive(Clone, Copy, Default)]
pub struct Requests {
    pub failed: usize,
    /// The longest time between two successful responses.
    pub longest_stall: Duration,
    /// The total time between successful responses that were more than a second apart.
    pub unavailable: Duration,
}

impl Requests {
    fn record_gap(&mut self, gap: Duration) {
        self.longest_stall = self.longest_stall.max(gap);
        if gap > Duration::from_secs(1) {
            self.unavailable += gap;
        }
    }
}

/// Sends requests until `work` returns. `request` also gets the number of failures so far.
pub fn send_during(
    interval: Duration,
    request: impl Fn(&Client, usize) -> RequestBuilder + Sync,
    work: impl FnOnce(),
) -> Requests {
    let runtime = runtime();
    let client = Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .timeout(TIMEOUT)
        .build()
        .unwrap();
    let (mut requests, mut last_success) = (Requests::default(), Instant::now());
    let send = || {
        runtime.block_on(async {
            let next = Instant::now() + interval;
            if succeeds(request(&client, requests.failed)).await {
                requests.record_gap(last_success.elapsed());
                last_success = Instant::now();
            } else {
                requests.failed += 1;
            }
            // Sleep in the runtime, so that the client notices when an idle connection is closed.
            tokio::time::sleep_until(next.into()).await;
        });
    };
    repeat_during(Duration::ZERO, send, work);
    requests.record_gap(last_success.elapsed());
    requests
}

async fn succeeds(request: RequestBuilder) -> bool {
    let Ok(response) = request.send().await else {
        return false;
    };
    let status = response.status();
    // The connection is only reused if the body was read.
    response.bytes().await.is_ok() && status.is_success()
}
