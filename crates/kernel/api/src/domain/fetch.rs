//! Sends a request to the authority or to the login provider. No redirect is followed.

use std::{io, time::Duration};

use fleet_client::{
    fetch::{Limits, fetch},
    outbound::Options,
};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header::USER_AGENT};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use instant_acme::{BodyWrapper, BytesResponse};

const LIMITS: Limits = Limits { time: Duration::from_secs(10), bytes: 1 << 20 };

/// A client for HTTPS.
#[derive(Clone)]
pub(super) struct Fetcher(Options);

impl Fetcher {
    /// Trusts the roots in `ca`, or those of the machine if `ca` is empty.
    pub(super) fn trusting(ca: &str) -> Self {
        Self(Options { ca: ca.into(), ..Options::default() })
    }

    async fn fetch(&self, mut request: Request<Bytes>) -> io::Result<Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        if request.uri().scheme_str() != Some("https") {
            return Err(io::Error::other(format!("{host}: the address lacks https://")));
        }
        request
            .headers_mut()
            .entry(USER_AGENT)
            .or_insert(HeaderValue::from_static("fleet-cluster"));
        let answer = fetch(request, &self.0, LIMITS).await;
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
