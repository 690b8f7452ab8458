//! Runs the work of `convene run` on the volume, away from its main thread.

use super::context::{Context, DisklessContext};
use super::executor::SerialExecutor;
use convene_report::Failure;
use std::sync::Arc;

/// Owns the [`Context`] that has the data directory, and lends it only to jobs on another thread.
/// The main thread gets a [`DisklessContext`], so code that would block it on a hung disk does not
/// compile.
#[derive(Clone)]
pub struct VolumeWorker {
    context: Arc<Context>,
    executor: SerialExecutor,
}

impl VolumeWorker {
    /// Runs `open` as the first job.
    pub async fn new(
        open: impl AsyncFnOnce() -> Result<Context, Failure> + Send + 'static,
    ) -> Result<Self, Failure> {
        let executor = SerialExecutor::default();
        let context = executor.run(open).await?.into();
        Ok(Self { context, executor })
    }

    pub fn context(&self) -> Arc<DisklessContext> {
        self.context.clone()
    }

    /// Returns a worker whose jobs do not wait for those of this one.
    pub fn concurrent(&self) -> Self {
        Self {
            executor: SerialExecutor::default(),
            ..self.clone()
        }
    }

    /// Runs `job` after the previous one: see [`SerialExecutor::run`].
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl AsyncFnOnce(&Context) -> T + Send + 'static,
    ) -> T {
        let context = Arc::clone(&self.context);
        self.executor.run(async move || job(&context).await).await
    }
}
