//! The TLS provider that all clients share.

use rustls::crypto::CryptoProvider;

/// Returns the provider `ring`, which can be built without C++ and cmake.
#[expect(
    deprecated,
    reason = "post-quantum key exchange is not needed within a cluster"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes `ring` the provider of the whole process. A second call changes nothing.
pub fn choose_provider() {
    let _ = provider().install_default();
}
