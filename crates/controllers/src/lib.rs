//! Long-running controllers: `sync` runs alongside a client agent, and `secrets` alongside the
//! servers. Servers can start and stop without either of them.

pub mod secrets;
pub mod sync;
