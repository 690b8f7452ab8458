//! convene starts and stops Consul servers on Kubernetes without losing their quorum.
//!
//! This library is only for the program `convene` and its tests. It is no stable API: any item can
//! change in any release.
//!
//! # Theory of operation
//!
//! `settings` reads the arguments and the agent's configuration. `server` starts the agent, runs it
//! and stops it. To understand a start or a stop, you need only `server`.
//!
//! The commands that a person runs are in the crate `convene-tools`, and those that keep running in
//! the cluster in `convene-controllers`. Each is a feature, and the helper works without both.
//!
//! Four rules hold throughout:
//! - convene never mistakes an answer of this server for an answer of another server.
//! - If a query fails, convene never concludes that nothing exists.
//! - convene saves each decision before it acts on the decision.
//! - A server with data starts, even if Kubernetes or the other servers do not answer.
//!
//! The modules below are in groups. A module imports only from its own group and from the groups
//! above that group. Hidden modules are public only for tests.

mod formats;

#[doc(hidden)]
pub mod volume;

mod settings;

#[doc(hidden)]
pub mod server;

mod recover;

pub mod cli;
pub mod commands;
