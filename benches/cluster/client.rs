//! An HTTP client like that of a simple application: one request at a time, on a keep-alive
//! connection, without retries.

use reqwest::{Client, RequestBuilder};
use std::time::{Duration, Instant};
use support::wait::{repeat_during, runtime};

/// Longer than Consul's own timeouts, so that those show up as stalls.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How many of each client's failures are printed, so that their cause can be told.
const PRINTED_FAILURES: usize = 3;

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
    let started = Instant::now();
    let step = || {
        runtime.block_on(async {
            let next = Instant::now() + interval;
            if let Err(error) = send(request(&client, requests.failed)).await {
                requests.failed += 1;
                if requests.failed <= PRINTED_FAILURES {
                    eprintln!("  after {:.2?}: {error}", started.elapsed());
                }
            } else {
                requests.record_gap(last_success.elapsed());
                last_success = Instant::now();
            }
            // Sleep in the runtime, so that the client notices when an idle connection is closed.
            tokio::time::sleep_until(next.into()).await;
        });
    };
    repeat_during(Duration::ZERO, step, work);
    requests.record_gap(last_success.elapsed());
    requests
}

async fn send(request: RequestBuilder) -> Result<(), String> {
    let response = request.send().await.map_err(|error| error.to_string())?;
    let (url, status) = (response.url().clone(), response.status());
    // The connection is only reused if the body was read.
    let body = response.text().await.map_err(|error| error.to_string())?;
    if status.is_success() {
        Ok(())
    } else {
        Err(format!("{url}: {status}: {body}"))
    }
}
