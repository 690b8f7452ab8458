//! Helpers shared by the integration tests.

pub mod cluster;
pub mod commands;
pub mod fake_agent;
pub mod files;
pub mod manifests;
pub mod mock_agent;
pub mod secrets;
pub mod setup;
pub mod sync;
