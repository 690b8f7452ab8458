//! Gets a broken Consul cluster writing again, and never makes it worse.
//!
//! Raft heals itself if a majority has its data and can talk. So a rescue removes what keeps it
//! from that, or names it. It forces a leader only if the majority is gone, and first makes sure
//! that it stays gone.
//!
//! No rule knows all that can happen to disks. So each disk that can be read is saved before
//! anything changes, and between two sets of data, a person chooses.
//!
//! [`plan`] and [`next`] are pure functions of the view, which `tests/votes` runs too.
//! `commands.rs` turns an action into what it runs. `run.rs` only collects and carries out.

mod action;
mod annotation;
mod archive;
mod commands;
mod execute;
mod history;
mod manager;
mod next;
mod progress;
mod rules;
mod run;
mod signals;
mod text;

pub use action::{Action, Consent, Loss, Needs, Obstacle, Step};
pub use history::{Failed, FailureKind, History, Request};
pub use next::{Next, begin, next};
pub use rules::{missing, plan};
pub use run::rescue;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod tests;
