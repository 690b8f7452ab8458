//! convene's diagnostics: reasons, exit codes, failures, logging, metrics and terminal output.

mod advice;
mod failure;
pub mod log;
pub mod metrics;
mod reason;
mod shell;
pub mod terminal;

pub use advice::{Advice, Layout, Step};
pub use failure::{Failure, error_chain};
pub use reason::{Code, Reason};
pub use shell::{quoted, to_private_file};
