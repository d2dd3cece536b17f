//! Chooses the certificate of a connection, and answers the challenges of ACME.

use std::{fmt, sync::Arc};

use anyhow::{Context, Result};
use tokio::io::AsyncWriteExt;
use tokio_rustls::{
    LazyConfigAcceptor,
    rustls::{
        ServerConfig,
        server::{Acceptor, ClientHello, ResolvesServerCert},
        sign::{CertifiedKey, SingleCertAndKey},
    },
    server::TlsStream,
};

use super::{
    certificate::{Certificate, config},
    domain::Domain,
    entry::Entry,
};
use crate::backend::Connection;

/// The protocol with which an authority asks for the answer to its challenge.
const ACME: &[u8] = b"acme-tls/1";

/// Gives the domain and host names the cluster's certificates, and other names the node's own.
pub(super) struct ByName {
    pub(super) own: Arc<Certificate>,
    pub(super) entry: Arc<Entry>,
}

impl fmt::Debug for ByName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ByName").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let domain = &self.entry.domain;
        if hello.server_name().is_some_and(|name| domain.may_be(name)) {
            domain.certificate().or_else(|| self.own.current())
        } else if let Some(issued) = hello.server_name().and_then(|it| domain.certificate_of(it)) {
            Some(issued)
        } else {
            self.own.current().or_else(|| domain.certificate())
        }
    }
}

/// Makes the handshake. Returns none after a challenge, which no request follows.
pub(super) async fn accept<S: Connection>(
    stream: S,
    usual: Arc<ServerConfig>,
    domain: &Domain,
) -> Result<Option<TlsStream<S>>> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    if !start.client_hello().alpn().is_some_and(|offered| offered.eq([ACME])) {
        return Ok(Some(start.into_stream(usual).await?));
    }
    let answer = domain.challenge().await.context("no challenge is open")?;
    let config = config(Arc::new(SingleCertAndKey::from(answer)), ACME);
    start.into_stream(config).await?.shutdown().await?;
    Ok(None)
}
