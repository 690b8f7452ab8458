//! DNS and TLS for a static binary, which can rely on no library and no file of the system.

pub mod dns;
pub mod tls;
