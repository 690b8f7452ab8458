//! What convene tells: reasons and exit codes, failures, log lines and metrics.

mod failure;
pub mod log;
pub mod metrics;
mod reason;

pub use failure::{Failure, chain};
pub use reason::{Code, Reason};
