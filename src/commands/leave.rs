//! `convene leave`, for a preStop hook. It does what `run` does on SIGTERM, but does not stop the
//! agent: Kubernetes does that afterwards.

use super::started;
use crate::cli::LeaveArgs;
use crate::server::context::Context;
use crate::server::stop::{Trigger, shut_down};
use convene_report::Failure;
use std::process::ExitCode;
use tokio::time::Instant;

pub(super) async fn leave(args: &LeaveArgs) -> Result<ExitCode, Failure> {
    let begun = Instant::now();
    let (config, _) = started(&args.data_dir)?;
    let context = Context::new(config).await?;
    let outcome = shut_down(&context, &args.shutdown, begun, Trigger::PreStop).await;
    outcome.result?;
    Ok(ExitCode::SUCCESS)
}
