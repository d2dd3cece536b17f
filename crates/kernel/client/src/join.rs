//! Joins a cluster from a machine that has only a join token.
//!
//! 1. Connect to the given address and read the server's certificate chain.
//! 2. Find the CA whose hash is in the token. If it is missing, another cluster answers, and
//!    joining stops before the token's secret is sent.
//! 3. Connect again, trust only this CA, and send the secret with the request to join.

use std::{sync::Arc, time::Duration};

use base64::Engine;
use fleet_proto::v1::{
    CheckJoinRequest, CheckJoinResponse, JoinClusterRequest, JoinClusterResponse,
    join_service_client::JoinServiceClient,
};
use fleet_types::HostPort;
use rustls::{
    AlertDescription, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use sha2::{Digest, Sha256};
use tokio::{io::AsyncReadExt, net::TcpStream};
use tonic::{
    Status,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint},
};

use crate::token::Token;

/// Longest time that each step of joining may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// Longest time to wait for a server that may refuse a caller without a certificate.
const GREETING: Duration = Duration::from_secs(2);

/// Reasons why a machine could not join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// Nothing answers at the address.
    #[error("nothing answers at {address}: {source}; is a node's daemon running there?")]
    Unreachable {
        /// The address.
        address: HostPort,
        /// Why.
        source: std::io::Error,
    },
    /// A server answers, but not as a fleet-cluster node does.
    #[error("{address} is not a fleet-cluster API port: {source}")]
    NotACluster {
        /// The address.
        address: HostPort,
        /// Why.
        source: std::io::Error,
    },
    /// A cluster answers, but the token is for another one. The token's secret was not sent.
    #[error(
        "the token is for another cluster than the one at {address} (its CA differs); the token's \
         secret was not sent"
    )]
    ForeignCluster {
        /// The address.
        address: HostPort,
    },
    /// The cluster answers, but at a port that only its nodes may use.
    #[error(
        "{address} is a port for the cluster's own nodes: join at {api}, the API port of that node"
    )]
    NodesOnly {
        /// The address.
        address: HostPort,
        /// Address of the API port, or both possible addresses when the node uses unusual ports.
        api: String,
    },
    /// The cluster refused the request.
    #[error("{}", .0.message())]
    Refused(#[source] Status),
}

impl JoinError {
    /// Returns a stable code for programs.
    pub fn reason(&self) -> String {
        match self {
            Self::Unreachable { .. } => "UNREACHABLE".into(),
            Self::NotACluster { .. } => "NOT_A_CLUSTER".into(),
            Self::ForeignCluster { .. } => "CA_MISMATCH".into(),
            Self::NodesOnly { .. } => "NOT_THE_API_PORT".into(),
            Self::Refused(status) => {
                fleet_proto::error::reason(status).unwrap_or_else(|| "REFUSED".into())
            }
        }
    }
}

/// Accepts every certificate, so that we can read the chain. Never send data over such a
/// connection.
#[derive(Debug)]
struct ReadOnly(Arc<CryptoProvider>);

impl ServerCertVerifier for ReadOnly {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the API address of the node whose peer or lease port is at `address`.
///
/// Returns two possible addresses as one text when the port is not a default one.
fn api_of(address: &HostPort) -> String {
    let at = |port| HostPort::new(address.host().clone(), port).to_string();
    match address.port() {
        port if (1..=2).contains(&port.saturating_sub(HostPort::API_PORT)) => {
            at(HostPort::API_PORT)
        }
        port => format!("{} or {}", at(port.saturating_sub(1)), at(port.saturating_sub(2))),
    }
}

/// Returns whether the server closes the connection because the caller has no certificate.
async fn wants_certificate(mut connection: impl tokio::io::AsyncRead + Unpin) -> bool {
    // A server that accepts callers without a certificate sends its HTTP/2 settings first.
    let Ok(Err(error)) = tokio::time::timeout(GREETING, connection.read_u8()).await else {
        return false;
    };
    let refusal = rustls::Error::AlertReceived(AlertDescription::CertificateRequired);
    error.get_ref().and_then(|cause| cause.downcast_ref()) == Some(&refusal)
}

/// Returns the CA certificate of the server at `address`, if its hash is the one in the token.
async fn fetch_ca(address: &HostPort, token: &Token) -> Result<Vec<u8>, JoinError> {
    let unreachable = |source| JoinError::Unreachable { address: address.clone(), source };
    let not_a_cluster = |source| JoinError::NotACluster { address: address.clone(), source };
    let timed_out = || std::io::Error::from(std::io::ErrorKind::TimedOut);
    let stream = tokio::time::timeout(PATIENCE, TcpStream::connect(address.to_string()))
        .await
        .map_err(|_| unreachable(timed_out()))?
        .map_err(unreachable)?;
    let provider = crate::tls::provider();
    let mut config = crate::tls::client_builder()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ReadOnly(provider)))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = ServerName::try_from("member.fleet").expect("a DNS name");
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let connection = tokio::time::timeout(PATIENCE, connector.connect(name, stream))
        .await
        .map_err(|_| not_a_cluster(timed_out()))?
        .map_err(not_a_cluster)?;
    let chain = connection.get_ref().1.peer_certificates().unwrap_or_default();
    let is_pinned = |it: &&CertificateDer<'_>| Sha256::digest(it.as_ref())[..] == token.ca_sha256;
    let ca = chain.iter().find(is_pinned).map(|certificate| certificate.to_vec());
    let ca = ca.ok_or_else(|| JoinError::ForeignCluster { address: address.clone() })?;
    if wants_certificate(connection).await {
        return Err(JoinError::NodesOnly { address: address.clone(), api: api_of(address) });
    }
    Ok(ca)
}

/// Converts a certificate from DER to PEM.
fn pem(der: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|c| std::str::from_utf8(c).expect("ASCII")).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Connects to the node at `address`, which must prove that it belongs to the token's cluster.
async fn connect(
    address: &HostPort,
    token: &Token,
) -> Result<JoinServiceClient<Channel>, JoinError> {
    let ca = pem(&fetch_ca(address, token).await?);
    // We do not know the cluster's id yet. Therefore we ask for the name that every node of any
    // cluster has in its certificate. This is safe, because the CA in the token signs for one
    // cluster only.
    let tls =
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)).domain_name("join.fleet");
    let refused = |e: tonic::transport::Error| failed(Status::from_error(e.into()));
    let channel = Endpoint::from_shared(format!("https://{address}"))
        .and_then(|endpoint| endpoint.tls_config(tls))
        .map_err(refused)?
        .connect_timeout(PATIENCE)
        .connect()
        .await
        .map_err(refused)?;
    Ok(JoinServiceClient::new(channel))
}

/// Returns the error of a call, with the cause in words if the connection has failed.
fn failed(status: Status) -> JoinError {
    match std::error::Error::source(&status) {
        Some(_) => JoinError::Refused(Status::new(status.code(), crate::cause(&status))),
        None => JoinError::Refused(status),
    }
}

fn with_patience<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(PATIENCE);
    request
}

/// Joins the cluster at `address`.
///
/// The token's secret is sent only after the server has proved that it belongs to the cluster that
/// made the token.
///
/// # Errors
/// When no server answers, another cluster answers, or the cluster refuses the request.
pub async fn join(
    address: &HostPort,
    token: &Token,
    mut request: JoinClusterRequest,
) -> Result<JoinClusterResponse, JoinError> {
    request.token_id = token.id.to_string();
    request.token_secret = const_hex::encode(token.secret);
    let answer = connect(address, token).await?.join_cluster(with_patience(request)).await;
    Ok(answer.map_err(failed)?.into_inner())
}

/// Asks the cluster at `address` to try the ports of this machine, whose API will be at `own`.
///
/// # Errors
/// As [`join()`].
pub async fn check_join(
    address: &HostPort,
    token: &Token,
    own: &str,
) -> Result<CheckJoinResponse, JoinError> {
    let request = CheckJoinRequest {
        token_id: token.id.to_string(),
        token_secret: const_hex::encode(token.secret),
        api_address: own.to_owned(),
    };
    let answer = connect(address, token).await?.check_join(with_patience(request)).await;
    Ok(answer.map_err(failed)?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_port_is_derived_from_the_other_ports() {
        let api = |text| api_of(&HostPort::parse_api(text).unwrap());
        assert_eq!(api("10.0.0.1:7401"), "10.0.0.1:7400");
        assert_eq!(api("[fd00::1]:7402"), "[fd00::1]:7400");
        assert_eq!(api("node1:9001"), "node1:9000 or node1:8999");
    }
}
