//! Tests that need no Kubernetes cluster. Each command of convene has its own module.

// Helper functions of tests may panic too. Without this line, Clippy allows that only in functions
// with `#[test]`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod alerts;
mod backup;
mod chart;
mod check;
mod discover;
mod doctor;
mod documentation;
mod entrypoint;
mod families;
mod init;
mod inject;
mod install;
mod join;
mod kubectl;
mod leave;
mod manifests;
mod modules;
mod probes;
mod recover;
mod reference;
mod rescue;
mod run;
mod secure;
mod settings;
mod summary;
mod sync;
mod usage;
mod variables;
