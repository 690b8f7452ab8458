//! The rustls crypto provider that all clients share.

use rustls::crypto::CryptoProvider;

/// Returns the `ring` provider, which builds without C++ or cmake.
#[expect(
    deprecated,
    reason = "rustls deprecates this provider because it lacks post-quantum key exchange, which is \
              not needed within a cluster"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Installs `ring` as the process-wide default provider. Idempotent.
pub fn install_provider() {
    let _ = provider().install_default();
}
