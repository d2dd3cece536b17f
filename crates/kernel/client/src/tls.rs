//! The cryptography of all connections with TLS.

use std::sync::Arc;

use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier, crypto::CryptoProvider};

/// Returns the algorithms of ring, which tonic and rcgen use as well.
#[allow(deprecated, reason = "rustls prefers AWS-LC only for its post-quantum key exchange")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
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
    use rustls::{HandshakeKind, RootCertStore, pki_types::PrivatePkcs8KeyDer};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// A server of rustls ranks the key exchanges by itself, and asks again for its favourite.
    #[tokio::test]
    async fn a_handshake_between_nodes_needs_no_second_attempt() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()).into();
        let chain = vec![made.cert.der().clone()];
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(chain.clone());
        let server = server_builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
        let client = client_builder().with_root_certificates(roots).with_no_client_auth();

        let (near, far) = tokio::io::duplex(1 << 16);
        let (connected, _accepted) = tokio::join!(
            TlsConnector::from(Arc::new(client)).connect("node".try_into().unwrap(), near),
            TlsAcceptor::from(Arc::new(server)).accept(far),
        );
        assert_eq!(connected.unwrap().get_ref().1.handshake_kind(), Some(HandshakeKind::Full));
    }
}
