//! Manages the agent's lifecycle, from startup to shutdown. Client agents go through the same
//! modules, with fewer steps.
//!
//! | step | module |
//! |---|---|
//! | decide whether to bootstrap, join or wait, and render the agent's config | [`start`] |
//! | run the agent as a child process, and serve probes | [`run`], [`process`] |
//! | monitor the agent's health, and auto-repair it as a last resort | [`monitor`] |
//! | shut the agent down without losing quorum | [`stop`] |
//!
//! The decisions are in the modules of the same names in [`convene_rules`]. Monitoring and shutdown
//! base them on a shared view of the cluster, which [`observe`] populates.
//!
//! [`peers`] discovers and queries the other servers. [`cluster`] manages the state that servers
//! share: the cluster marker (a ConfigMap that records that a cluster exists, and where each
//! server's data is), and the removal of Raft peers. If convene does not supervise the agent, the
//! readiness probe uses [`rejoin`] to connect servers that failed to discover each other.
//! [`wiring`] diagnoses mistakes in the manifest, and [`context`] holds the config and the API
//! clients that all steps share.
//!
//! A server's *per-Pod Service* is a Service with the name of its Pod, which gives the server an
//! address that survives Pod replacement. Its *siblings* are the other servers of its StatefulSet.
//! The *state file* is convene's own file on the server's volume.

pub mod context;
pub mod executor;
mod gossip;
pub mod kubernetes;
pub mod monitor;
pub mod observe;
pub mod own_pod;
pub mod peers;
pub mod process;
pub mod rejoin;
pub mod wiring;
pub mod worker;

pub mod cluster;

pub mod start;

pub mod run;
pub mod stop;
