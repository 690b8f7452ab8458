//! Waits for conditions, and does several things at the same time.

use std::panic::resume_unwind;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// A condition that takes longer than this fails, even on a busy machine. After a change of
/// addresses, Consul needs up to 90 s.
pub const DEADLINE: Duration = Duration::from_secs(300);

/// Waits until a cheap condition returns a value, and returns that value.
#[track_caller]
pub fn until<T>(what: &str, find: impl FnMut() -> Option<T>) -> T {
    let found = within(DEADLINE, Duration::from_millis(20), find);
    found.unwrap_or_else(|| panic!("not within {DEADLINE:?}: {what}"))
}

/// Calls `find` until it returns a value, or until the time is up.
pub fn within<T>(
    limit: Duration,
    pause: Duration,
    mut find: impl FnMut() -> Option<T>,
) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = find();
        if found.is_some() || begun.elapsed() > limit {
            return found;
        }
        thread::sleep(pause);
    }
}

/// Takes a step at once and then in each period, in another thread, until `work` ends or panics.
pub fn repeat_during<T>(
    period: Duration,
    mut step: impl FnMut() + Send,
    work: impl FnOnce() -> T,
) -> T {
    thread::scope(|scope| {
        let (_works, end) = mpsc::channel::<()>();
        scope.spawn(move || {
            loop {
                let begun = Instant::now();
                step();
                let rest = period.saturating_sub(begun.elapsed());
                if end.recv_timeout(rest) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        work()
    })
}

/// Calls `work` for all items at the same time, and returns the results in their order.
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

/// Returns a runtime for calls of asynchronous libraries.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}
