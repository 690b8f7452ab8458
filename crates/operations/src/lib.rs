//! The commands for the routine jobs of an operator. They run on the operator's machine.
//!
//! Any of them can be interrupted. Its progress is stored in Kubernetes, so that the same
//! command, from any machine, finishes that work instead of starting it again.

pub mod backup;
mod operation;
mod output;
pub mod replace_disk;
pub mod rotate;
pub mod snapshot;

pub use operation::{Consent, Operation, until_interrupted};

#[cfg(test)]
mod fixtures;
