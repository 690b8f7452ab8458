//! End-to-end tests on a real Kubernetes cluster. Run them with `make e2e`.
//!
//! Each test applies a directory of `deploy/` as a user would, and checks the result in Kubernetes
//! and Consul.

// Clippy allows panics only in `#[test]` functions, but test helpers need them too.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod absent_pods;
mod backups;
mod clients;
mod day_two;
mod documentation;
mod examples;
mod external;
mod formation;
mod hashicorp_chart;
mod helm;
mod installed;
mod lifecycle;
mod migration;
mod operations;
mod recovery;
mod rescue;
mod restarts;
mod retained_volumes;
mod snapshot;
mod statefulset;
mod strict;
mod sync;
mod tutorial;
mod two_versions;
mod volumes;
mod wrong_answers;
