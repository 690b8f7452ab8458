//! The tools that a person runs: `doctor`, `rescue` and `inject`. A server needs none of them to
//! start or to stop.
//!
//! `collect` fills one [`cluster::ClusterView`]. `problems`, `rescue` and `show` read nothing else.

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
