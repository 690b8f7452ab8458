//! Tracks which servers belong to the cluster, and which volume holds each server's latest data.
//!
//! Raft is only safe if every server retains its log and its votes. A server that returns with an
//! empty or stale volume violates that assumption. The cluster marker ([`marker`]), a ConfigMap
//! that all servers share, lets convene detect such servers. [`ledger`] defines how each event
//! changes the marker and the state file on a server's volume.

pub mod committed;
pub mod ledger;
pub mod marker;
pub mod peers;
pub mod pending_recovery;
