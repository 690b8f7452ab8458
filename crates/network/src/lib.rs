//! DNS and TLS for a static binary, which cannot rely on system libraries or a system trust store.

pub mod certificate;
pub mod dns;
pub mod tls;
