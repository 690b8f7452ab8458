//! What is known of a Consul cluster on Kubernetes, with or without convene, as plain data. And
//! what follows from it, each in one place:
//!
//! | question | file |
//! |---|---|
//! | who leads, and who votes? | `raft.rs` |
//! | when is a disk lost? | `loss.rs` |
//! | is a Pod only slow? | `slow.rs` |
//! | are these two clusters? | `split.rs` |

mod diagnosis;
mod known;
pub mod loss;

pub mod objects;
mod raft;
mod server;
pub mod slow;
pub mod split;
mod view;

pub use crate::agent::settings::{KeyId, Settings};
pub use crate::agent::stored::Stored;
pub use crate::agent::{Agent, CatalogNode};
pub use convene_consul::{Member, RaftServer};
pub use diagnosis::Diagnosis;
pub use known::Known;
pub use raft::{RaftRole, Voter, Writes};
pub use server::{Claim, Disk, InitContainer, PodState, Server, Storage, names};
pub use view::{ClusterView, RescueNote, Rollout};
