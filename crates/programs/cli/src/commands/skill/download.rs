//! Downloads from ClawHub, and from the servers to which it refers.

use std::env;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use fleet_client::{fetch, outbound::Options};
use http::{
    Request, Response, Uri,
    header::{LOCATION, USER_AGENT},
};
use hyper::body::Bytes;
use percent_encoding::percent_decode_str;

const REDIRECTS_MAX: usize = 5;
/// Most bytes of the text of a refusal that are read.
const REFUSAL_BYTES_MAX: usize = 4_096;

/// Returns the proxy for an address, from the variables that Git and curl obey, too.
fn proxy_for(uri: &Uri) -> Options {
    let variable =
        |name: &str| env::var(name).or_else(|_| env::var(name.to_uppercase())).unwrap_or_default();
    let host: String = format!(".{}", uri.host().unwrap_or_default());
    let is_exempt = |it: &str| it == "*" || host.ends_with(&format!(".{}", it.trim_matches('.')));
    if uri.scheme_str() != Some("https")
        || variable("no_proxy").split(',').map(str::trim).any(is_exempt)
    {
        return Options::default();
    }
    let stated: String = variable("https_proxy");
    let address: &str = stated.trim_start_matches("http://");
    let (login, server) = address.rsplit_once('@').unwrap_or(("", address));
    Options {
        proxy: if server.is_empty() { String::new() } else { format!("http://{server}") },
        proxy_login: percent_decode_str(login).decode_utf8_lossy().into(),
        ..Options::default()
    }
}

/// Returns the address to which the server of `from` refers.
///
/// Another server needs HTTPS, so that a registry cannot send the command to a plain port of the
/// user's own network.
pub(super) fn referred(from: &Uri, to: &str) -> Result<Uri> {
    let origin = |uri: &Uri| Some(format!("{}://{}", uri.scheme()?, uri.authority()?));
    let whole: String = match origin(from).filter(|_| to.starts_with('/')) {
        Some(origin) => origin + to,
        None => to.into(),
    };
    let is_safe = |uri: &Uri| uri.scheme_str() == Some("https") || origin(uri) == origin(from);
    let uri: Option<Uri> = whole.parse().ok().filter(is_safe);
    uri.with_context(|| format!("the server refers to \"{to:.100}\", which is no HTTPS address"))
}

/// Returns the body at an address, if it has at most `bytes_max` bytes.
pub(super) async fn get(mut uri: Uri, bytes_max: usize) -> Result<Bytes> {
    for _ in 0..=REDIRECTS_MAX {
        let host: String = uri.host().unwrap_or_default().into();
        let request = Request::get(&uri)
            .header(USER_AGENT, format!("fleet-cluster/{}", crate::VERSION))
            .body(Bytes::new())?;
        let sent = fetch::send(request, &proxy_for(&uri)).await;
        let answer = sent.map_err(|why| anyhow!("{host} does not answer: {why}"))?;
        let status = answer.head.status;
        if let Some(to) = answer.head.headers.get(LOCATION).filter(|_| status.is_redirection()) {
            uri = referred(&uri, to.to_str()?)?;
            continue;
        }
        let most: usize = if status.is_success() { bytes_max } else { REFUSAL_BYTES_MAX };
        let body = answer.read(most).await.map(Response::into_body);
        ensure!(
            status.is_success(),
            "{host} answers {status}: {:.200}",
            String::from_utf8_lossy(&body.unwrap_or_default()).trim()
        );
        return body.map_err(|why| anyhow!("reading at most {most} bytes from {host}: {why}"));
    }
    bail!("the server redirects more than {REDIRECTS_MAX} times")
}
