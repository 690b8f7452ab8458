//! Tests that run the `convene` binary against fake agents and mock servers. They need no Consul.

mod check;
mod deadline;
mod discover;
mod doctor;
mod entrypoint;
mod entrypoint_variables;
mod init;
mod inject;
mod install;
mod ip_families;
pub mod join;
mod kubectl;
mod leave;
mod log_pipe;
mod ownership;
pub mod probes;
mod recover;
mod removals;
pub mod rescue;
pub mod run;
pub mod secrets;
pub mod settings;
mod shutdown;
mod symlinks;
mod sync;
mod usage;
mod wiring;
