//! Checks that explain why a Consul cluster does not form, is not ready, or risks losing quorum or
//! data.
//!
//! `table.rs` lists all checks. `doctor` prints every finding, and `rescue` prints only root
//! causes. A check is a pure function of the view.

mod agents;
mod applications;
mod auto_repair;
mod backups;
mod check;
mod clients;
mod coverage;
mod crashes;
mod diagnosis;
mod exposure;
mod fixes;
mod foreign;
mod identity;
mod keys;
mod logged;
mod logs;
mod manifests;
mod pods;
mod problem;
mod secrets;
mod services;
mod setup;
mod table;
mod wiring;
mod zones;

pub use agents::servers_not_tracking_leader;
pub use check::{Check, CheckOutcome, Finding, OutageRelevance, Severity};
pub use crashes::known_cause;
pub use diagnosis::servers_with_sealed_log;
pub use keys::KeySplit;
pub use logged::last_errors;
pub use pods::SIDECARS;
pub use problem::Problem;
pub use table::{CHECKS, DoctorReport, causes, examine, is_found};

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod tests;
