//! What runs in the cluster for ever: `sync` beside a client agent, and `secrets` beside the
//! servers. A server needs neither of them to start or to stop.

pub mod secrets;
pub mod sync;
