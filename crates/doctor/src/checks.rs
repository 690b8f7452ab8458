//! Checks that explain why a Consul cluster does not form, is not ready, or risks losing quorum or
//! data.
//!
//! `table.rs` lists all checks with their descriptions, and names the function behind each. Such a
//! function is pure: it takes the collected `View`, and returns a [`Finding`] if its problem is
//! present. `doctor` prints every finding, and `rescue` prints only root causes.

mod agents;
mod applications;
mod auto_repair;
mod backups;
mod catalog;
mod certificates;
mod check;
mod clients;
mod commands;
mod crashes;
mod disks;
mod exposure;
mod foreign;
mod gossip_keys;
mod hidden_servers;
mod host_path;
mod identity;
mod join_targets;
mod liveness;
mod log_search;
mod logs;
mod manifests;
mod mesh;
mod name_collision;
mod namesake_service;
mod pods;
mod readiness;
mod released_volumes;
mod role_coverage;
mod secrets;
mod server_port;
mod services;
mod setup;
mod storage_class;
mod table;
mod tokens;
mod wiring;
mod wrong_answers;
mod zones;

pub use agents::servers_not_tracking_leader;
pub use check::{Check, CheckOutcome, Finding, OutageRelevance, Severity};
pub use convene_pod::checks::Problem;
pub use crashes::known_cause;
pub use disks::servers_with_sealed_log;
pub use gossip_keys::{KeySplit, servers_that_missed_key_rotation};
pub use log_search::last_errors;
pub use mesh::MESHES;
pub use table::{CHECKS, DoctorReport, causes, examine, is_found};

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod tests;
