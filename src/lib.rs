//! convene starts and stops Consul servers on Kubernetes without losing their quorum.
//!
//! This library exists only for the `convene` binary and its tests. It has no stable API: any item
//! can change in any release.
//!
//! # Theory of operation
//!
//! `settings` parses the arguments and the agent's config. `lifecycle` starts, supervises and stops
//! the agent, and is all you need to read to understand startup and shutdown.
//!
//! The commands that operators run are in the crates `doctor`, `rescue` and `inject`, and the
//! long-running controllers are in `controllers`. Both groups are optional Cargo features.
//!
//! Four invariants hold throughout:
//! - A response from this server is never mistaken for a response from a peer.
//! - A failed query never counts as evidence that a server is empty, lost or broken.
//! - convene removes the Raft peer of a server that is down, or abandons a server's data, only after
//!   recording that in the cluster marker, if it has one. Other changes proceed unrecorded if the
//!   marker cannot be written.
//! - A server with data starts even if Kubernetes or its peers are unreachable.
//!
//! The modules below are layered: each imports only from its own group and the groups above it.
//! Hidden modules are public only for tests.

mod formats;

#[doc(hidden)]
pub mod volume;

mod settings;

#[doc(hidden)]
pub mod lifecycle;

mod recover;

pub mod cli;
pub mod commands;
