//! Gets JSON from a server outside the cluster, and follows no redirect.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use fleet_client::{
    fetch::{Limits, TimedOut, fetch},
    outbound::Options,
};
use http::{HeaderMap, Method, Request, StatusCode, Uri, header};
use hyper::body::Bytes;
use serde_json::Value;

const LIMITS: Limits = Limits { time: Duration::from_secs(30), bytes: 16 << 20 };
/// Most characters of a server's explanation that the command shows.
const EXPLANATION_CHARS_MAX: usize = 300;

/// The answer of a server.
pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    /// Null if the body is no JSON.
    pub json: Value,
}

impl Answer {
    /// Returns the status and the server's explanation, without the secret of the call.
    pub fn explanation(&self, secret: &str) -> String {
        let places = ["/error/message", "/0/error/message", "/error", "/description", "/message"];
        let Some(text) = places.iter().find_map(|it| self.json.pointer(it)?.as_str()) else {
            return self.status.to_string();
        };
        let text = if secret.is_empty() { text.into() } else { text.replace(secret, "***") };
        let text: String = text.chars().take(EXPLANATION_CHARS_MAX).collect();
        format!("{}: {text}", self.status.as_u16())
    }
}

/// Checks the base address of a server. Errors leave out the address, which may have a secret.
pub fn base_url(text: &str) -> Result<String> {
    let uri =
        text.parse::<Uri>().ok().filter(|it| matches!(it.scheme_str(), Some("http" | "https")));
    uri.context("this is no address like https://example.com/v1")?;
    ensure!(
        !text.contains(['@', '?', '#']),
        "the address must have no login and no query, because the manifest would show them"
    );
    Ok(text.trim_end_matches('/').into())
}

/// Gets a document.
pub async fn get(url: &str, headers: &[(&str, String)]) -> Result<Answer> {
    send(Method::GET, url, headers).await
}

/// Sends a request without a body. Errors name only the server, because the path may have a token.
pub async fn send(method: Method, url: &str, headers: &[(&str, String)]) -> Result<Answer> {
    let uri: Uri = url.parse()?;
    let server = uri.authority().context("the address names no server")?.as_str();
    let mut request = Request::builder().method(method).uri(&uri);
    if headers.iter().all(|(name, _)| *name != "user-agent") {
        request = request.header(header::USER_AGENT, "fleet-cluster");
    }
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let (head, body) = match fetch(request.body(Bytes::new())?, &Options::default(), LIMITS).await {
        Ok(answer) => answer.into_parts(),
        Err(error) if error.is::<TimedOut>() => {
            bail!("{server} has not answered within {} s", LIMITS.time.as_secs())
        }
        Err(error) => bail!("the call to {server} failed: {error}"),
    };
    let json = serde_json::from_slice(&body).unwrap_or_default();
    Ok(Answer { status: head.status, headers: head.headers, json })
}
