//! The algorithms of our handshakes and keys. They are named here, because the libraries' defaults change in patch
//! releases, and P-384 makes a handshake several times as costly.

use rcgen::KeyPair;
use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};

/// The provider of every TLS configuration, over QUIC and over TCP.
///
/// A client sends key shares for the first group and for X25519, which is a part of it. So a server without ML-KEM, such
/// as version 0.4.0, needs no further round trip.
pub(super) fn provider() -> CryptoProvider {
    let kx_groups = vec![kx_group::X25519MLKEM768, kx_group::X25519, kx_group::SECP256R1];
    let mut provider = CryptoProvider { kx_groups, ..default_provider() };
    // AES-128 costs a quarter less than AES-256, and is as good for this purpose.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

/// The same with P-384, for where the other end may need it. A rustls server prefers that to X25519 and P-256 whenever
/// both ends have it, whatever their order, and even at the cost of a `HelloRetryRequest`.
pub(super) fn provider_with_p384() -> CryptoProvider {
    let mut provider = provider();
    provider.kx_groups.push(kx_group::SECP384R1);
    provider
}

/// A new key for a CA or a certificate: ECDSA P-256, which is fast and which every TLS client supports.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
