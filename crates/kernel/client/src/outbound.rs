//! Connects to servers outside the cluster.
//!
//! The daemon's connections escape the limits of the agents' networks. So the addresses that no
//! agent may reach are refused here, after the name was resolved.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::{StreamExt, stream::FuturesUnordered};
use http::{
    Request, Uri,
    header::{HOST, PROXY_AUTHORIZATION},
};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls_native_certs::load_native_certs;
use tokio::{
    net::{TcpStream, lookup_host},
    sync::{Mutex, MutexGuard},
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        RootCertStore,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};
use tokio_util::{either::Either, task::AbortOnDropHandle};

use crate::{addresses::blocked_addresses, trust::trusting};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Time after which the next address of a server is tried beside the previous ones (RFC 8305).
const NEXT_ADDRESS: Duration = Duration::from_millis(250);

/// Shortest time between two readings of the machine's root certificates.
const ROOTS_KEPT_MIN: Duration = Duration::from_secs(1);

/// Most bytes of a proxy's answer to `CONNECT`.
const PROXY_ANSWER_BYTES_MAX: usize = 16 << 10;

/// The settings of TLS with the machine's root certificates, and the time of their reading.
static MACHINE_ROOTS: Mutex<Option<(TlsConnector, Instant)>> = Mutex::const_new(None);

/// A connection with or without TLS.
pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// The settings of a connection. Empty values connect directly, with the machine's roots.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Options {
    /// Root certificates in PEM, which replace the machine's roots.
    pub ca: String,
    /// Address of an HTTP proxy.
    pub proxy: String,
    /// `user:password` for the proxy.
    pub proxy_login: String,
    /// Addresses of the server that the caller has checked. Without them, its name is resolved.
    pub addresses: Vec<SocketAddr>,
}

/// Reads root certificates in PEM; none unless the text has certificates, and all are valid.
pub fn parse_roots(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let roots: Vec<_> =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().ok()?;
    let (valid, invalid) = RootCertStore::empty().add_parsable_certificates(roots.clone());
    (valid > 0 && invalid == 0).then_some(roots)
}

/// Returns the settings of TLS with the machine's roots, as they were at most `age_max` ago.
async fn machine_tls(age_max: Duration) -> Result<TlsConnector, Error> {
    let mut known: MutexGuard<'_, Option<(TlsConnector, Instant)>> = MACHINE_ROOTS.lock().await;
    if let Some((tls, _)) = known.as_ref().filter(|(_, read)| read.elapsed() < age_max) {
        return Ok(tls.clone());
    }
    let tls = trusting(spawn_blocking(load_native_certs).await?.certs)
        .ok_or("this machine has no root certificates: install ca-certificates")?;
    Ok(known.insert((tls, Instant::now())).0.clone())
}

fn check_address(address: IpAddr) -> Result<(), Error> {
    if blocked_addresses().any(|ip| ip == address.to_canonical()) {
        return Err(format!("this node blocks the address {address} for agents").into());
    }
    Ok(())
}

/// The error of a name that the machine could not resolve.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Unresolved(pub io::Error);

async fn connect_tcp(host: &str, port: u16) -> Result<TcpStream, Error> {
    let addresses: Vec<SocketAddr> = lookup_host((host, port)).await.map_err(Unresolved)?.collect();
    connect_first(addresses).await
}

/// Connects to the first of a server's addresses that answers.
pub async fn connect_first(addresses: Vec<SocketAddr>) -> Result<TcpStream, Error> {
    addresses.iter().try_for_each(|it| check_address(it.ip()))?;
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

fn is_encrypted(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn host_of(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn port_of(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(if is_encrypted(uri) { 443 } else { 80 })
}

/// Returns the server of a URL as `host:port`; none if the server is the calling machine itself.
pub fn remote_server(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let host = host_of(&uri).to_lowercase();
    let is_own = |ip: IpAddr| ip.to_canonical().is_loopback() || ip.is_unspecified();
    let is_local = host.parse().is_ok_and(is_own) || host.rsplit('.').next() == Some("localhost");
    (!is_local).then_some(format!("{}:{}", uri.host()?, port_of(&uri)))
}

/// Opens a tunnel through an HTTP proxy, which resolves the host's name.
///
/// hyper-util's `Tunnel` would hide the status of a refusal, which the operator needs.
async fn tunnel(uri: &Uri, options: &Options) -> Result<TcpStream, Error> {
    host_of(uri).parse().map_or(Ok(()), check_address)?;
    let proxy: Uri = options.proxy.parse()?;
    let stream = TokioIo::new(connect_tcp(host_of(&proxy), port_of(&proxy)).await?);
    let target: String = format!("{}:{}", uri.host().unwrap_or_default(), port_of(uri));
    let mut request = Request::connect(&target).header(HOST, &target);
    if !options.proxy_login.is_empty() {
        let login: String = BASE64_STANDARD.encode(&options.proxy_login);
        request = request.header(PROXY_AUTHORIZATION, format!("Basic {login}"));
    }
    let mut settings = http1::Builder::new();
    settings.title_case_headers(true).max_buf_size(PROXY_ANSWER_BYTES_MAX);
    let (mut sender, connection) = settings.handshake(stream).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
    let answer = sender.send_request(request.body(String::new())?).await?;
    if !answer.status().is_success() {
        return Err(format!("status {}", answer.status()).into());
    }
    // hyper has read no byte of the tunnel, because the client speaks first in TLS and in HTTP.
    let tunnel = hyper::upgrade::on(answer).await?.downcast::<TokioIo<TcpStream>>();
    Ok(tunnel.expect("hyper returns the stream that it got").io.into_inner())
}

async fn open(uri: &Uri, options: &Options) -> Result<TcpStream, Error> {
    let stream: TcpStream = if !options.addresses.is_empty() {
        connect_first(options.addresses.clone()).await?
    } else if options.proxy.is_empty() {
        connect_tcp(host_of(uri), port_of(uri)).await?
    } else {
        let failed = |error: Error| format!("no tunnel through {}: {error}", options.proxy);
        Box::pin(tunnel(uri, options)).await.map_err(failed)?
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to the host of an `http` or `https` address.
pub async fn connect_with(uri: &Uri, options: &Options) -> Result<Stream, Error> {
    let stream: TcpStream = open(uri, options).await?;
    if !is_encrypted(uri) {
        return Ok(Either::Left(stream));
    }
    let name: ServerName<'static> = ServerName::try_from(host_of(uri).to_owned())?;
    if !options.ca.is_empty() {
        let tls = parse_roots(&options.ca).and_then(trusting).ok_or("`ca` has no certificate")?;
        return Ok(Either::Right(tls.connect(name, stream).await?));
    }
    match machine_tls(Duration::MAX).await?.connect(name.clone(), stream).await {
        // The operator may have installed the missing root since the last reading.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
        result => return Ok(Either::Right(result?)),
    }
    let tls: TlsConnector = machine_tls(ROOTS_KEPT_MIN).await?;
    Ok(Either::Right(tls.connect(name, open(uri, options).await?).await?))
}
