//! The certificate and key with which a caller or a server proves its identity.

use std::net::IpAddr;

use fleet_types::{ClusterId, Host, HostPort, NodeId};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore,
    client::WantsClientCert,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tonic::transport::{Certificate, ServerTlsConfig};
use tower::BoxError;

/// The certificate and key of one side of a connection, and the CA that both sides trust.
#[derive(Clone)]
pub struct Identity {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Certificate of the cluster's CA, PEM.
    pub ca_pem: String,
    /// Own certificate, PEM.
    pub certificate_pem: String,
    /// Own private key, PEM.
    pub key_pem: String,
    /// The node that uses this identity. Empty for operators and for machines that are joining.
    pub own: Option<OwnNode>,
}

/// The address at which a node calls itself.
///
/// Such calls stay inside the machine, so that they arrive even if the network is down or the
/// node's public address has changed.
#[derive(Clone, Copy, Debug)]
pub struct OwnNode {
    /// Id of the node.
    pub node: NodeId,
    /// A local address at which the node's listeners answer.
    pub ip: IpAddr,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// Returns the DNS name that every node's certificate contains.
pub fn member_name(cluster: &ClusterId) -> String {
    format!("member.{cluster}.fleet")
}

/// Returns the DNS name that only the certificate of `node` contains.
pub fn node_name(cluster: &ClusterId, node: NodeId) -> String {
    format!("node-{node}.{cluster}.fleet")
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes());
    all.collect::<Result<_, _>>().map_err(|_| "a certificate is not in the format PEM")
}

impl Identity {
    /// Returns the address at which to call `node`, which the cluster knows at `address`.
    ///
    /// Differs from `address` only when a node calls itself.
    pub(crate) fn route(&self, node: NodeId, address: HostPort) -> HostPort {
        match self.own {
            Some(own) if own.node == node => HostPort::new(Host::Ip(own.ip), address.port()),
            _ => address,
        }
    }

    /// Returns the TLS settings for calling a node. Only the cluster's CA is trusted.
    pub(crate) fn client_tls(&self) -> Result<ClientConfig, BoxError> {
        let mut roots: RootCertStore = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&self.ca_pem)?);
        let builder: ConfigBuilder<ClientConfig, WantsClientCert> =
            crate::tls::client_builder().with_root_certificates(roots);
        // The holder of a grant has no certificate.
        let mut config: ClientConfig = if self.key_pem.is_empty() {
            builder.with_no_client_auth()
        } else {
            // The parser's own error could quote a line of the key.
            let key: PrivateKeyDer<'static> =
                PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes())
                    .map_err(|_| "the private key is not in the format PEM")?;
            builder.with_client_auth_cert(certificates(&self.certificate_pem)?, key)?
        };
        config.alpn_protocols.push(b"h2".into());
        Ok(config)
    }

    /// Returns the TLS settings for a server.
    ///
    /// With `clients_optional`, callers without a certificate can connect too. The services must
    /// then check which callers have one.
    pub fn server_tls(&self, clients_optional: bool) -> ServerTlsConfig {
        // The chain includes the CA, so that a joining machine can compare the CA with its token.
        let chain = format!("{}{}", self.certificate_pem, self.ca_pem);
        ServerTlsConfig::new()
            .identity(tonic::transport::Identity::from_pem(chain, &self.key_pem))
            .client_ca_root(Certificate::from_pem(&self.ca_pem))
            .client_auth_optional(clients_optional)
            .timeout(std::time::Duration::from_secs(5))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_node_calls_itself_inside_the_machine() {
        let own = OwnNode { node: NodeId(1), ip: Ipv4Addr::LOCALHOST.into() };
        let identity = Identity {
            cluster: "0123456789abcdef".parse().unwrap(),
            ca_pem: String::new(),
            certificate_pem: String::new(),
            key_pem: String::new(),
            own: Some(own),
        };
        let address = HostPort::parse("10.0.0.1:9001", 1).unwrap();
        assert_eq!(identity.route(NodeId(1), address.clone()).to_string(), "127.0.0.1:9001");
        assert_eq!(identity.route(NodeId(2), address.clone()), address);
        let operator = Identity { own: None, ..identity };
        assert_eq!(operator.route(NodeId(1), address.clone()), address);
    }
}
