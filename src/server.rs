//! What runs beside the agent, from its start to its stop. A client takes the same way, with fewer
//! steps.
//!
//! | step | module |
//! |---|---|
//! | decide whether to bootstrap a cluster, to join one or to wait, and write the agent's settings | [`start`] |
//! | start the agent as a child process, watch it, and answer probes | [`run`] |
//! | stop the agent without costing the cluster its quorum | [`stop`] |
//!
//! [`peers`] finds the other servers and asks them about their cluster. [`cluster`] has what the
//! servers share: the cluster marker, and who is removed from the Raft peers. Without [`run`],
//! [`rejoin`] brings servers together that have missed each other.
//!
//! | question | answer |
//! |---|---|
//! | What makes a server's data old? | [`cluster::marker::Marker::went_on_without`] |
//! | Who may vote without data? | the rules `Vote`, `Bootstrap` and `StartNow` in [`start::decide`] |
//! | When does a server leave? | [`stop::cause`] plans it, and [`stop::leave::rules`] can still keep the server |
//! | What happens if a disk hangs or fills? | `run::storage` |
//! | What is on the volume? | [`crate::volume`] |
//! | What happens if a server is killed between two writes? | [`cluster::ledger`] |

pub mod context;
mod gossip;
mod keep_up;
#[doc(hidden)]
pub mod peers;
pub mod ready;
pub mod rejoin;

#[doc(hidden)]
pub mod cluster;

#[doc(hidden)]
pub mod start;

pub mod run;
pub mod stop;
