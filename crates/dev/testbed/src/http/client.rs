//! Calls an HTTP listener of a node.

use std::{net::SocketAddr, sync::Arc};

use hyper::{HeaderMap, Request, client::conn::http1, http::request::Builder};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, NamedGroup, RootCertStore, crypto::CryptoProvider, pki_types::CertificateDer,
    },
};

/// A client that opens a connection for each request.
#[derive(Clone, Debug)]
pub struct Client {
    address: SocketAddr,
    tls: Option<Arc<ClientConfig>>,
    headers: Vec<(&'static str, String)>,
}

/// The whole answer to a request.
#[derive(Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: String,
}

impl Answer {
    /// Asserts the status, and returns the body as JSON.
    #[track_caller]
    pub fn json(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        serde_json::from_str(&self.body).expect("JSON")
    }
}

async fn exchange<S>(stream: S, request: Request<String>) -> Answer
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP");
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.expect("an answer").into_parts();
    Answer { status: head.status.as_u16(), headers: head.headers, body: super::text_of(body).await }
}

impl Client {
    pub(crate) fn plain(address: SocketAddr) -> Self {
        Self { address, tls: None, headers: Vec::new() }
    }

    pub(crate) fn trusting(address: SocketAddr, certificate: CertificateDer<'static>) -> Self {
        let mut roots: RootCertStore = RootCertStore::empty();
        roots.add(certificate).expect("a certificate");
        // Each request has a handshake, and a listener that may choose takes the far slower P-384.
        let mut provider: CryptoProvider = Arc::unwrap_or_clone(fleet_client::tls::provider());
        provider.kx_groups.retain(|group| group.name() == NamedGroup::X25519);
        let tls: ClientConfig = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("the default versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Self { tls: Some(Arc::new(tls)), ..Self::plain(address) }
    }

    /// Returns the address of the listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a client that also sends this header.
    pub fn with_header(&self, name: &'static str, value: &str) -> Self {
        let mut client: Self = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    /// Returns a client that shows the token of a grant, or the key of an agent.
    pub fn with_bearer(&self, secret: &str) -> Self {
        self.with_header("authorization", &format!("Bearer {secret}"))
    }

    /// Sends a GET request.
    pub async fn get(&self, path: &str) -> Answer {
        self.send(Request::get(path), String::new()).await
    }

    /// Sends a POST request with JSON.
    pub async fn post(&self, path: &str, body: &Value) -> Answer {
        let head: Builder = Request::post(path)
            .header("content-type", "application/json")
            .header("accept", "application/json, text/event-stream");
        self.send(head, body.to_string()).await
    }

    /// Sends any request.
    pub async fn send(&self, mut head: Builder, body: String) -> Answer {
        for (name, value) in &self.headers {
            head = head.header(*name, value.as_bytes());
        }
        if self.headers.iter().all(|(name, _)| *name != "host") {
            head = head.header("host", self.address.to_string());
        }
        let request: Request<String> = head.body(body).expect("a request");
        let stream: TcpStream = TcpStream::connect(self.address).await.expect("a listener");
        let Some(tls) = self.tls.clone() else { return exchange(stream, request).await };
        let connecting = TlsConnector::from(tls).connect(self.address.ip().into(), stream);
        exchange(Box::new(connecting.await.expect("TLS")), request).await
    }
}
