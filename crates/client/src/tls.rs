//! The cryptography of all connections with TLS.

use std::sync::Arc;

use rustls::{
    ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier,
    crypto::{
        CryptoProvider,
        ring::{self, kx_group},
    },
};

/// Returns the algorithms of ring, which tonic and rcgen use as well.
#[allow(deprecated, reason = "rustls prefers AWS-LC only for its post-quantum key exchange")]
pub fn provider() -> Arc<CryptoProvider> {
    // rustls would prefer P-384, which makes each handshake several times slower.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}

/// Begins the configuration of a client.
pub fn client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(provider());
    builder.with_safe_default_protocol_versions().expect("ring supports the default versions")
}

/// Begins the configuration of a server.
pub fn server_builder() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(provider());
    builder.with_safe_default_protocol_versions().expect("ring supports the default versions")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_handshake_begins_with_the_fastest_key_exchange() {
        assert_eq!(super::provider().kx_groups[0].name(), rustls::NamedGroup::X25519);
    }
}
