//! Reads from a Pod spec which container runs Consul, how its agent is configured, and how it uses
//! convene. `convene inject`, `convene doctor` and `convene init` all rely on this one reading.
//!
//! Whatever a manifest does not show is unknown: a Secret, a script's variables and branches, or
//! the entrypoint of a custom image. [`checks`] reports only what is certain, because `doctor`
//! fails on any finding.

mod agent;
pub mod budget;
pub mod checks;
mod command;
mod data;
pub mod discovery;
mod environment;
mod files;
mod image;
mod leave;
pub mod probes;
pub mod read_limit;
pub mod scripts;
pub mod shell;
pub mod signals;
mod stateful_set;
pub mod values;
pub mod volumes;

pub use agent::{
    Agent, Convene, Form, IMAGE_USER, Role, Setting, agent_container, init_container,
    running_containers, runs_consul, runs_other_agent,
};
pub use command::{CommandLine, arguments, is_wrapped_in_convene, joined_command};
pub use data::{DataVolumes, MountedVolume, data_container, pvc_for_directory};
pub use image::Image;
pub use leave::Leave;
pub use probes::ProbeKind;
pub use stateful_set::{MIN_COVERED_REPLICAS, is_hashicorps_chart, starts_in_parallel};

#[cfg(test)]
mod tests;
