//! A plain-data model of a Consul cluster on Kubernetes, with or without convene, and the
//! conclusions derived from it:
//!
//! - `raft.rs`: the leader and the voters
//! - `loss.rs`: whether a server's data is lost
//! - `released.rs`: which retained volumes hold data that the cluster needs
//! - `external.rs`: whether a voter outside the StatefulSet still works
//! - `slow.rs`: whether a Pod is slow to start rather than stuck
//! - `split.rs`: whether the servers belong to more than one cluster

mod diagnosis;
mod external;
mod known;
pub mod loss;
mod manifest;
mod mounts;
pub mod objects;
pub mod other_pods;
mod raft;
pub mod released;
mod server;
pub mod slow;
pub mod split;
mod view;

pub use crate::agent::data_counts::DataCounts;
pub use crate::agent::settings::{KeyId, Settings};
pub use crate::agent::{AgentState, CatalogNode, RuntimeConfig};
pub use convene_consul::{Member, RaftServer};
pub use diagnosis::{Diagnosis, DiscoverReport};
pub use known::Known;
pub use manifest::Manifest;
pub use raft::{RaftRole, Voter, WriteAvailability};
pub use server::{
    Claim, DiskState, ExternalServer, InitContainer, PodState, Server, Storage, names,
};
pub use view::{RescueRecord, Rollout, View};
