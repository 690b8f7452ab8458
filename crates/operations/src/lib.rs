//! The commands for the routine jobs of an operator. They run on the operator's machine.

pub mod snapshot;

#[cfg(test)]
mod fixtures;
