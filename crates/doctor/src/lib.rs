//! `convene doctor`: collects the state of a Consul cluster from outside its Pods, and checks it.
//!
//! [`collect`] builds a [`cluster::View`], which is the only input to [`checks`], [`show`] and
//! the rules of `convene rescue`.

mod agent;
pub mod checks;
pub mod cluster;
pub mod collect;
#[cfg(test)]
mod fixtures;
pub mod kubectl;
pub mod show;
