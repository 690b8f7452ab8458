//! Every decision of a server, as pure functions of plain data.
//!
//! This crate reads no file, socket or clock, which `clippy.toml` enforces. The program collects
//! the observations, passes the elapsed time as a value, and carries out the result. So the Raft
//! model in `tests/model` starts and stops its servers with the same code as a real server.
//!
//! | question | answer |
//! |---|---|
//! | Does a server start, join, bootstrap or wait? | [`start`] |
//! | When does convene restart an agent, or mark it not ready? | [`monitor`] |
//! | When does a server leave? | [`stop::plan`] plans the leave, and [`stop`] can still veto it |
//! | May `convene recover` make this server the only voter? | [`recover`] |
//! | What makes a server's data stale? | [`cluster::marker::Marker::is_stale`] |
//! | What happens if a server is killed between two writes? | [`cluster::ledger`] |
//! | Do the other servers have a majority? | [`quorum`] |
//!
//! The rules read a [`discovery`] before the agent runs, a [`view`] while it runs, and the state of
//! its [`volume`].

pub mod cluster;
pub mod discovery;
pub mod explain;
mod formats;
pub mod gossip;
pub mod monitor;
pub mod quorum;
pub mod recover;
mod rollout;
pub mod start;
pub mod stop;
mod tracking;
pub mod view;
pub mod volume;
