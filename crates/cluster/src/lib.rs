//! What the operator's tools share: finds a Consul cluster on Kubernetes, and collects its state
//! from outside its Pods.
//!
//! [`collect`] builds a [`model::View`], which is the only input to [`status`], the checks of
//! `convene doctor` and the rules of `convene rescue`.

mod agent;
pub mod collect;
#[cfg(test)]
mod fixtures;
pub mod invocation;
pub mod kubectl;
pub mod model;
pub mod progress;
pub mod signals;
pub mod status;
pub mod transfer;
