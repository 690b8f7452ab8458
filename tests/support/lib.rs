//! The test harness shared by the tests, the benches and the demo. Its functions panic on failure.
//!
//! A [`server::LocalServer`] is a local process, and a [`namespace::TestNamespace`] holds Pods on
//! Kubernetes. Both provide an [`agent::AgentApi`] client for each server. [`writer::Writer`] uses
//! these clients to generate write load, and [`whole_state::WholeState`] to verify that no data was
//! lost.
//!
//! [`kubernetes`], [`dns`], [`http`] and [`rpc`] are mocks of the services that convene calls.
//! [`mock_agent`] and [`fake_agent`] stand in for Consul's API and its process.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "as in tests"
)]

mod address;
pub mod agent;
pub mod backup;
pub mod bench;
pub mod command;
pub mod deadline;
pub mod disk;
pub mod dns;
pub mod fake_agent;
pub mod files;
pub mod http;
pub mod kubernetes;
pub mod kustomize;
pub mod local_cluster;
pub mod manifests;
pub mod markdown;
pub mod mock_agent;
pub mod namespace;
mod process;
pub mod rpc;
pub mod secrets;
pub mod server;
pub mod stateful_set;
pub mod subcommands;
pub mod sync;
pub mod wait;
pub mod whole_state;
pub mod writer;

use std::sync::atomic::{AtomicUsize, Ordering};

/// Returns a number that is unique within this process.
pub fn unique_number() -> usize {
    static NUMBER: AtomicUsize = AtomicUsize::new(1);
    NUMBER.fetch_add(1, Ordering::Relaxed)
}
