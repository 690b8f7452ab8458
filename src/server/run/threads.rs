//! Runs work that touches the volume on other threads. A disk that hangs blocks each thread that
//! touches it, and the main thread must go on: it handles signals, answers probes, and watches the
//! disk.

use futures_util::future::LocalBoxFuture;
use std::future::pending;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::spawn_blocking;

/// One type for all work, so that the binary has the code for a thread only once.
type Work = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

/// A limited number of threads.
pub struct Threads(Arc<Semaphore>);

impl Threads {
    /// With one thread, a work begins only when the one before has really ended.
    pub fn new(count: usize) -> Self {
        Self(Arc::new(Semaphore::new(count)))
    }

    /// Waits for a free thread, and runs `work` there. If the caller stops waiting, the work ends
    /// at its next `await`, as any future does.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce() -> T + Send + 'static,
    ) -> T {
        let (mut result, received) = oneshot::channel();
        let work: Work = Box::new(move || {
            Box::pin(async move {
                tokio::select! {
                    biased;
                    () = result.closed() => {}
                    done = work() => drop(result.send(done)),
                }
            })
        });
        self.start(work).await;
        match received.await {
            Ok(done) => done,
            // The work has panicked, which ends a release build at once.
            Err(_) => pending().await,
        }
    }

    async fn start(&self, work: Work) {
        let permit = Arc::clone(&self.0).acquire_owned().await;
        spawn_blocking(move || {
            Handle::current().block_on(work());
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::mpsc;

    #[tokio::test]
    async fn blocked_work_keeps_its_thread_and_ends_at_its_next_await() {
        let threads = Threads::new(1);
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
        assert!(threads.0.acquire().now_or_never().is_none());
        disk.send(()).unwrap();
        assert_eq!(threads.run(async || 1).await, 1);
    }
}
