//! DNS and TLS for a static binary, which can rely on no library and no file of the system.

#[cfg(feature = "certificate")]
pub mod certificate;
pub mod dns;
pub mod tls;
