//! What runs beside the agent, from its start to its stop. A client takes the same way, with fewer
//! steps.
//!
//! | step | module |
//! |---|---|
//! | decide whether to bootstrap a cluster, to join one or to wait, and write the agent's settings | [`start`] |
//! | start the agent as a child process, and answer probes | [`run`] |
//! | watch the agent, and help it if nothing else can | [`monitor`] |
//! | stop the agent without costing the cluster its quorum | [`stop`] |
//!
//! The monitor and the stop decide from one [`view`]. [`observe`] fills it, and [`quorum`] counts
//! all majorities, also those of a start.
//!
//! [`peers`] finds the other servers and asks them about their cluster. [`cluster`] has what the
//! servers share: the cluster marker, and who is removed from the Raft peers. Without [`run`],
//! [`rejoin`] brings servers together that have missed each other.
//!
//! | question | answer |
//! |---|---|
//! | What makes a server's data old? | [`cluster::marker::Marker::went_on_without`] |
//! | Who may vote without data? | the rules `Vote`, `Bootstrap` and `StartNow` in [`start::decide`] |
//! | When does a server leave? | [`stop::cause`] plans it, and [`stop::rules`] can still keep the server |
//! | When does convene restart an agent? | [`monitor::rules`] |
//! | What is on the volume? | [`crate::volume`] |
//! | What happens if a server is killed between two writes? | [`cluster::ledger`] |

pub mod context;
pub mod executor;
mod gossip;
pub mod kubernetes;
pub mod monitor;
pub mod observe;
#[doc(hidden)]
pub mod peers;
pub mod quorum;
pub mod rejoin;
pub mod view;
pub mod wiring;

#[doc(hidden)]
pub mod cluster;

#[doc(hidden)]
pub mod start;

pub mod run;
pub mod stop;
