//! convene starts and stops Consul servers on Kubernetes without losing their quorum.
//!
//! This library exists only for the `convene` binary and its tests. It has no stable API: any item
//! can change in any release.
//!
//! ARCHITECTURE.md in the repository explains the crates, the invariants and the reading order. The
//! modules below are layered: each imports only from its own group and the groups above it.

pub mod version;
mod volume;

mod settings;

mod lifecycle;

mod recover;

pub mod cli;
pub mod commands;
