//! `convene rescue`: restores write availability to a broken Consul cluster without making it
//! worse.
//!
//! Raft recovers on its own as long as a majority of the voters have their data and can reach each
//! other. A rescue therefore removes or reports whatever prevents that. It forces a leader only if
//! the majority is lost, and first fences the lost voters, that is, keeps them from ever starting
//! with their old data.
//!
//! No set of rules covers everything that can happen to a disk. As a safety net, every readable
//! disk is saved before anything changes, and choosing between two data sets is left to the
//! operator.
//!
//! A *view* is the cluster's state as collected at one moment. [`plan`] and [`next`] are pure
//! functions of a view, so the model in `tests/model` can exercise them too. `commands.rs`
//! translates actions into commands, and `run.rs` collects views and executes steps.

mod action;
mod annotation;
mod commands;
mod execute;
mod gitops;
mod history;
mod next;
mod rules;
mod run;
mod text;
mod token;

pub use action::{Action, Blocker, Consent, Loss, Needs, RescueStep};
pub use history::{ActionError, ActionErrorKind, RescueHistory, RescueRequest};
pub use next::{RescueDecision, begin, next};
pub use rules::{health_problems, plan};
pub use run::rescue;

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod tests;
