//! Integration tests that need no Kubernetes cluster.
//!
//! They share one binary, so that they are linked once and can all run concurrently. A test that
//! needs more than a shell and the standard Unix tools is marked `#[ignore = "needs A, B"]`, and a
//! slow one `#[ignore = "slow: WHY"]`. `make test` also runs those, if this machine can.

// clippy.toml allows these only inside `#[test]` functions, not in their helpers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod chart;
mod cli;
mod consul;
mod repo;
