//! Connects to servers outside the cluster.
//!
//! The daemon's connections escape the limits of the agents' networks. So the addresses that no
//! agent may reach are refused here, after the name was resolved.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use http::Uri;
use tokio::{
    net::{TcpStream, lookup_host},
    time::sleep,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, RootCertStore, pki_types::ServerName},
};
use tokio_util::either::Either;

use crate::addresses::blocked_addresses;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Time after which the next address of a server is tried beside the previous ones (RFC 8305).
const NEXT_ADDRESS: Duration = Duration::from_millis(250);

/// Returns the settings of TLS, with the root certificates of this machine.
fn tls() -> TlsConnector {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    let config = CONFIG.get_or_init(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            tracing::warn!("this machine has no root certificates: install ca-certificates");
        }
        Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth())
    });
    TlsConnector::from(config.clone())
}

async fn connect_tcp(host: &str, port: u16) -> Result<TcpStream, Error> {
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await?.collect();
    let is_blocked = |it: &&SocketAddr| blocked_addresses().any(|ip| ip == it.ip().to_canonical());
    if let Some(blocked) = addresses.iter().find(is_blocked) {
        return Err(format!("this node blocks the address {} for agents", blocked.ip()).into());
    }
    let attempt = |(position, address): (u32, SocketAddr)| async move {
        if position > 0 {
            sleep(NEXT_ADDRESS * position).await;
        }
        TcpStream::connect(address).await
    };
    let mut attempts: FuturesUnordered<_> = (0..).zip(addresses).map(attempt).collect();
    let mut failure = io::Error::other("the name has no address");
    while let Some(result) = attempts.next().await {
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// Connects to the host of an `http` or `https` address.
pub async fn connect(uri: &Uri) -> Result<Either<TcpStream, TlsStream<TcpStream>>, Error> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_encrypted = uri.scheme_str() == Some("https");
    let stream =
        connect_tcp(host, uri.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 })).await?;
    stream.set_nodelay(true)?;
    if !is_encrypted {
        return Ok(Either::Left(stream));
    }
    Ok(Either::Right(tls().connect(ServerName::try_from(host.to_owned())?, stream).await?))
}
