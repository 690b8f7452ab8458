//! The command-line tools: `doctor`, `rescue` and `inject`. Servers do not depend on them to start
//! or stop.
//!
//! `collect` builds a [`cluster::ClusterState`], which is the only input to `problems`, `rescue`
//! and `show`. Variables and comments call that state the view.

mod agent;
pub mod cluster;
pub mod collect;
#[cfg(test)]
mod fixtures;
pub mod inject;
pub mod kubectl;
pub mod problems;
pub mod rescue;
pub mod show;
mod zones;
