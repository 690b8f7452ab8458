//! Drives Consul servers for the tests, the benches and the demo. A failure is a panic.
//!
//! A [`server::Server`] is a process on this machine, and [`namespace::Servers`] are Pods on
//! Kubernetes. Both give an [`agent::Agent`] for each server. Through those agents, the
//! [`writer::Writer`] writes during a disturbance, and [`whole_state::WholeState`] compares data.
//!
//! [`kubernetes`], [`dns`], [`http`] and [`rpc`] simulate what convene calls.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "as in tests"
)]

pub mod agent;
pub mod bench;
pub mod command;
pub mod disk;
pub mod dns;
pub mod http;
pub mod kubernetes;
pub mod kustomize;
pub mod namespace;
pub mod rpc;
pub mod server;
pub mod wait;
pub mod whole_state;
pub mod writer;

use std::sync::atomic::{AtomicUsize, Ordering};

/// Returns a number that this process has not used yet.
fn new_number() -> usize {
    static NUMBER: AtomicUsize = AtomicUsize::new(1);
    NUMBER.fetch_add(1, Ordering::Relaxed)
}
