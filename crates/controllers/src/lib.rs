//! Long-running controllers: `sync` registers Pods as Consul services, and `secrets` creates the
//! cluster's credentials. Servers can start and stop without either of them.

pub mod secrets;
pub mod sync;
