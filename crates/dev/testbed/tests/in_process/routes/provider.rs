//! A provider behind TLS that answers as a test says, and an HTTP proxy in front of it.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, future::pending, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    Request, Response,
    body::{Body, Bytes, Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_rustls::{TlsAcceptor, rustls::pki_types::PrivateKeyDer};

pub const JSON: &str = "application/json";
pub const EVENTS: &str = "text/event-stream";
/// A piece at which the provider falls silent.
pub const HANG: &str = "hang";
/// A piece at which the provider pauses for a minute.
pub const MINUTE: &str = "minute";
/// A first piece with which the provider sends even its status only after 20 s.
pub const LATE: &str = "late";
/// A piece at which the provider closes the connection.
pub const CUT: &str = "cut";

/// The status, the media type and the pieces of an answer. The status 0 sends no head.
#[derive(Clone, Copy, Debug)]
pub struct Reply(pub u16, pub &'static str, pub &'static [&'static str]);

pub const HELLO: &str = r#"{"choices":[{"message":{"content":"hello"},"finish_reason":"stop"}],
    "usage":{"prompt_tokens":4,"completion_tokens":2}}"#;
pub const GOOD: Reply = Reply(200, JSON, &[HELLO]);

#[derive(Clone)]
pub struct Provider {
    pub address: SocketAddr,
    pub ca: String,
    reply: Arc<Mutex<Reply>>,
    requests: Arc<Mutex<Vec<Request<Bytes>>>>,
}

async fn frame(piece: &'static str) -> io::Result<Frame<Bytes>> {
    // The pause lets each piece arrive by itself.
    sleep(Duration::from_millis(1)).await;
    match piece {
        HANG => pending().await,
        MINUTE => {
            sleep(Duration::from_secs(60)).await;
            Ok(Frame::data("\n".into()))
        }
        CUT => Err(io::Error::other(CUT)),
        _ => Ok(Frame::data(piece.into())),
    }
}

impl Provider {
    pub async fn start() -> Self {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".into()]).unwrap();
        // `openssl req -x509` makes such a certificate.
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let own = params.self_signed(&key).unwrap();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let tls = fleet_client::tls::server_builder().with_no_client_auth();
        let tls = tls.with_single_cert(vec![own.der().clone()], key).unwrap();
        let tls = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Self {
            address: listener.local_addr().unwrap(),
            ca: own.pem(),
            reply: Arc::new(Mutex::new(GOOD)),
            requests: Arc::default(),
        };
        let shared = provider.clone();
        let service = service_fn(move |request| shared.clone().serve(request));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                let Ok(stream) = tls.accept(stream).await else { continue };
                let stream = TokioIo::new(stream);
                tokio::spawn(http1::Builder::new().serve_connection(stream, service.clone()));
            }
        });
        provider
    }

    async fn serve(
        self,
        request: Request<Incoming>,
    ) -> io::Result<Response<impl Body<Data = Bytes, Error = io::Error>>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        self.requests.lock().unwrap().push(Request::from_parts(head, body));
        let Reply(status, media, pieces) = *self.reply.lock().unwrap();
        if pieces.first() == Some(&LATE) {
            sleep(Duration::from_secs(20)).await;
        }
        if status == 0 {
            frame(pieces[0]).await?;
        }
        let body = StreamBody::new(stream::iter(pieces.iter().copied()).then(frame).boxed());
        Ok(Response::builder().status(status).header("content-type", media).body(body).unwrap())
    }

    pub fn answer(&self, reply: Reply) {
        *self.reply.lock().unwrap() = reply;
    }

    /// Returns the requests since the previous call of this method.
    pub fn take(&self) -> Vec<Request<Bytes>> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }

    /// Starts a proxy that leads only to this provider, for the login `user:word`.
    pub async fn start_proxy(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let address = self.address;
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(client.read_u8().await.unwrap().into());
                }
                assert!(head.starts_with(&format!("CONNECT {address} HTTP/1.1\r\n")), "{head}");
                if !head.contains("Proxy-Authorization: Basic dXNlcjp3b3Jk\r\n") {
                    client.write_all(b"HTTP/1.1 407 Login\r\n\r\n").await.unwrap();
                    continue;
                }
                let mut server = TcpStream::connect(address).await.unwrap();
                client.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
                client.write_all(b"HTTP/1.0 200 Connection established\r\n\r\n").await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
            }
        });
        url
    }
}
