//! Runs work that touches the volume on other threads. A disk that hangs blocks each thread that
//! touches it, and the main thread must go on: it handles signals, answers probes, and watches the
//! disk.

use convene_report::Reason;
use futures_util::FutureExt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::task::spawn_blocking;
use tracing::error;

/// The pause before a part of convene starts again that has panicked.
const PANIC_PAUSE: Duration = Duration::from_secs(5);

/// Another thread. A work begins there only when the one before has really ended.
#[derive(Clone, Default)]
pub struct Thread(Arc<Mutex<()>>);

/// Runs a part of convene without which Consul works, and starts it again after a panic.
pub async fn despite_panics<Part: Future>(part: &str, start: impl Fn() -> Part) -> Part::Output {
    loop {
        match AssertUnwindSafe(start()).catch_unwind().await {
            Ok(done) => return done,
            Err(_) => {
                error!(reason = %Reason::InternalError, part, "a part of convene starts again")
            }
        }
        tokio::time::sleep(PANIC_PAUSE).await;
    }
}

impl Thread {
    /// Waits for the thread, and runs `work` there. As any future, the work ends at its next
    /// `await` if the caller stops waiting, and its panic reaches the caller.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce() -> T + Send + 'static,
    ) -> T {
        let (mut result, received) = oneshot::channel();
        let turn = Arc::clone(&self.0).lock_owned().await;
        spawn_blocking(move || {
            Handle::current().block_on(async {
                tokio::select! {
                    biased;
                    () = result.closed() => {}
                    done = work() => drop(result.send(done)),
                }
            });
            drop(turn);
        });
        received
            .await
            .unwrap_or_else(|panicked| resume_unwind(Box::new(panicked)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::pending;
    use std::sync::mpsc;

    #[tokio::test]
    async fn a_panic_reaches_the_caller_and_frees_the_thread_for_the_next_start() {
        let (thread, starts) = (Thread::default(), Cell::new(0));
        let part = despite_panics("test", || {
            let is_first = starts.replace(starts.get() + 1) == 0;
            thread.run(async move || assert!(!is_first))
        });
        part.await;
        assert_eq!(starts.get(), 2);
    }

    #[tokio::test]
    async fn blocked_work_keeps_its_thread_and_ends_at_its_next_await() {
        let threads = Thread::default();
        let (disk, blocked) = mpsc::channel::<()>();
        let (begins, begun) = oneshot::channel();
        let work = threads.run(async move || {
            begins.send(()).unwrap();
            blocked.recv().unwrap();
            pending::<()>().await;
        });
        tokio::select! {
            () = work => unreachable!(),
            _ = begun => {}
        }
        assert!(threads.0.try_lock().is_err());
        disk.send(()).unwrap();
        assert_eq!(threads.run(async || 1).await, 1);
    }
}
