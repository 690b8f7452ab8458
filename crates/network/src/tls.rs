//! The rustls crypto provider that all clients share.

use rustls::crypto::CryptoProvider;

/// Returns the aws-lc provider. Unlike ring, it supports P-521 and ECDSA with SHA-512, as Go does.
pub fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// Installs [`provider`] as the process-wide default. Idempotent.
pub fn install_provider() {
    let _ = provider().install_default();
}
