//! Keeps disk I/O off the main thread. A hung disk blocks every thread that touches it, and the
//! main thread must keep handling signals, serving probes and monitoring the disk.

use convene_report::Reason;
use futures_util::FutureExt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::task::spawn_blocking;
use tracing::error;

/// The delay before a component is restarted after a panic.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(5);

/// Runs jobs on a blocking thread, one at a time. A cancelled job holds its slot until it returns
/// from its current system call.
#[derive(Clone, Default)]
pub struct SerialExecutor(Arc<Mutex<()>>);

/// Runs a component that Consul does not depend on, and restarts it if it panics. `part` is the
/// component's name in the log.
pub async fn restart_on_panic<Component: Future>(
    part: &str,
    start: impl Fn() -> Component,
) -> Component::Output {
    loop {
        match AssertUnwindSafe(start()).catch_unwind().await {
            Ok(output) => return output,
            Err(_) => {
                error!(reason = %Reason::InternalError, part, "restarting a component after a panic")
            }
        }
        tokio::time::sleep(PANIC_RESTART_DELAY).await;
    }
}

impl SerialExecutor {
    /// Waits for the previous job to finish, and then runs `work`. If the caller drops the returned
    /// future, `work` is cancelled at its next `await`. A panic in `work` propagates to the caller.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce() -> T + Send + 'static,
    ) -> T {
        let (mut sender, receiver) = oneshot::channel();
        let slot = Arc::clone(&self.0).lock_owned().await;
        spawn_blocking(move || {
            Handle::current().block_on(async {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    output = work() => drop(sender.send(output)),
                }
            });
            drop(slot);
        });
        receiver
            .await
            .unwrap_or_else(|recv_error| resume_unwind(Box::new(recv_error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::pending;
    use std::sync::mpsc;

    #[tokio::test]
    async fn panic_propagates_and_frees_the_slot() {
        let (executor, starts) = (SerialExecutor::default(), Cell::new(0));
        let component = restart_on_panic("test", || {
            let is_first_start = starts.replace(starts.get() + 1) == 0;
            executor.run(async move || assert!(!is_first_start))
        });
        component.await;
        assert_eq!(starts.get(), 2);
    }

    #[tokio::test]
    async fn cancelled_job_holds_its_slot_until_its_next_await() {
        let executor = SerialExecutor::default();
        let (unblock, blocking_call) = mpsc::channel::<()>();
        let (started_sender, started_receiver) = oneshot::channel();
        let work = executor.run(async move || {
            started_sender.send(()).unwrap();
            blocking_call.recv().unwrap();
            pending::<()>().await;
        });
        tokio::select! {
            () = work => unreachable!(),
            _ = started_receiver => {}
        }
        assert!(executor.0.try_lock().is_err());
        unblock.send(()).unwrap();
        assert_eq!(executor.run(async || 1).await, 1);
    }
}
