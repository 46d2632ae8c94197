//! The cryptography of all TLS and QUIC connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the provider of `ring`, which builds with a C compiler alone.
#[allow(deprecated, reason = "rustls 0.23.49 warns that it has no post-quantum key exchange")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
