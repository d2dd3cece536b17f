//! Sends a request to the authority or to the login provider. No redirect is followed.

use std::{io, time::Duration};

use fleet_client::outbound::{Options, send};
use futures::future::BoxFuture;
use http::{
    HeaderValue, Request, Response,
    header::{HOST, USER_AGENT},
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use instant_acme::{BodyWrapper, BytesResponse};
use tokio::time::timeout;

type Error = Box<dyn std::error::Error + Send + Sync>;

const TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A client for HTTPS.
#[derive(Clone)]
pub(super) struct Fetcher(Options);

impl Fetcher {
    /// Trusts the roots in `ca`, or those of the machine if `ca` is empty.
    pub(super) fn trusting(ca: &str) -> Self {
        Self(Options { ca: ca.into(), ..Options::default() })
    }

    async fn exchange(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let uri = request.uri().clone();
        let server = uri.authority().filter(|_| uri.scheme_str() == Some("https"));
        let headers = request.headers_mut();
        headers.insert(HOST, server.ok_or("the address lacks https://")?.as_str().parse()?);
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("fleet-cluster"));
        *request.uri_mut() = uri.path_and_query().map_or("/", |it| it.as_str()).parse()?;
        let (answer, _connection) = send(&uri, &self.0, request.map(Full::new)).await?;
        let (head, body) = answer.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    async fn fetch(&self, request: Request<Bytes>) -> io::Result<Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let answer = timeout(TIMEOUT, Box::pin(self.exchange(request))).await;
        let answer = answer.unwrap_or_else(|_| Err("no answer within 10 s".into()));
        answer.map_err(|error| io::Error::other(format!("{host}: {error}")))
    }
}

impl instant_acme::HttpClient for Fetcher {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let fetcher = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let answer = fetcher.fetch(Request::from_parts(head, body.to_bytes())).await;
            let answer = answer.map_err(|error| instant_acme::Error::Other(error.into()))?;
            Ok(answer.map(Full::new).into())
        })
    }
}

impl<'c> openidconnect::AsyncHttpClient<'c> for Fetcher {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<Response<Vec<u8>>>>;

    fn call(&'c self, request: Request<Vec<u8>>) -> Self::Future {
        Box::pin(async move { Ok(self.fetch(request.map(Bytes::from)).await?.map(Vec::from)) })
    }
}
