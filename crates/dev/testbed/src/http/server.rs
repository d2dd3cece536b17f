//! A server that records its requests, and answers them as a test says.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

/// A server on loopback, which runs until the test ends.
#[derive(Clone)]
pub struct Server {
    /// The address at which the server listens.
    pub address: SocketAddr,
    requests: Arc<Mutex<Vec<Request<String>>>>,
}

impl Server {
    /// Status that makes the server close the connection without an answer.
    pub const HANG_UP: u16 = 444;
    /// Status that makes the server keep the connection open without an answer.
    pub const SILENCE: u16 = 445;

    /// Starts a server that answers each request with `answer`.
    pub async fn start<F>(answer: F) -> Self
    where
        F: Fn(&Request<String>) -> Response<String> + Clone + Send + 'static,
    {
        let listener: TcpListener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address: SocketAddr = listener.local_addr().expect("an address");
        let server: Self = Self { address, requests: Arc::default() };
        let shared: Self = server.clone();
        let service = service_fn(move |request| shared.clone().serve(request, answer.clone()));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
                );
            }
        });
        server
    }

    async fn serve(
        self,
        request: Request<Incoming>,
        answer: impl Fn(&Request<String>) -> Response<String>,
    ) -> Result<Response<String>, &'static str> {
        let (head, body) = request.into_parts();
        let request: Request<String> = Request::from_parts(head, super::text_of(body).await);
        let response: Response<String> = answer(&request);
        self.requests.lock().expect("no holder panics").push(request);
        if response.status() == Self::SILENCE {
            std::future::pending::<()>().await;
        }
        if response.status() == Self::HANG_UP { Err("the server hangs up") } else { Ok(response) }
    }

    /// Returns all requests so far, the oldest first.
    pub fn requests(&self) -> Vec<Request<String>> {
        self.requests.lock().expect("no holder panics").clone()
    }
}
