//! `convene leave`, for a preStop hook. It runs the same shutdown as `run` does on SIGTERM, but
//! leaves stopping the agent to the kubelet.

use super::load_started_agent;
use crate::cli::LeaveArgs;
use crate::lifecycle::context::Context;
use crate::lifecycle::stop::{Trigger, shut_down};
use convene_report::Failure;
use std::process::ExitCode;
use tokio::time::Instant;

pub(super) async fn leave(args: &LeaveArgs) -> Result<ExitCode, Failure> {
    let start_time = Instant::now();
    let (_, resolved) = load_started_agent(&args.data_dir)?;
    let context = Context::new(resolved).await?;
    let outcome = shut_down(&context, &args.shutdown, start_time, Trigger::PreStop).await;
    outcome.result?;
    Ok(ExitCode::SUCCESS)
}
