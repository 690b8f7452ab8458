//! Polling and concurrency helpers.

use std::panic::resume_unwind;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// The timeout for every wait. It allows for a busy machine: Consul alone needs up to 90 s to
/// recover from an address change.
pub const DEADLINE: Duration = Duration::from_secs(300);

/// Polls `find` until it returns a value. Panics after [`DEADLINE`].
///
/// `find` must look for a state that lasts, because a busy machine can miss a brief one. The
/// interval grows from 20 to 200 ms, so that long waits leave the CPU to the agents.
#[track_caller]
pub fn until<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = find() {
            return found;
        }
        let waited = started.elapsed();
        assert!(
            waited < DEADLINE,
            "timed out after {DEADLINE:?} waiting for: {what}"
        );
        thread::sleep((waited / 10).clamp(Duration::from_millis(20), Duration::from_millis(200)));
    }
}

/// Polls `find` until it returns a value or `limit` has elapsed.
pub fn within<T>(
    limit: Duration,
    interval: Duration,
    mut find: impl FnMut() -> Option<T>,
) -> Option<T> {
    let started = Instant::now();
    loop {
        let result = find();
        if result.is_some() || started.elapsed() > limit {
            return result;
        }
        thread::sleep(interval);
    }
}

/// Runs `step` on another thread, immediately and then every `period`, until `work` returns or
/// panics.
pub fn repeat_during<T>(
    period: Duration,
    mut step: impl FnMut() + Send,
    work: impl FnOnce() -> T,
) -> T {
    thread::scope(|scope| {
        // The sender is dropped when `work` returns or panics, which stops the thread.
        let (_stop_sender, stop_receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            loop {
                let started = Instant::now();
                step();
                let remaining = period.saturating_sub(started.elapsed());
                if stop_receiver.recv_timeout(remaining) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        work()
    })
}

/// Calls `work` for all items concurrently and returns the results in order.
pub fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(|| work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// Returns a single-threaded runtime for calling async libraries.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}
