//! Requests at the public listener: paths, headers and forms.

#[path = "../../../crates/platform/ingress/src/http_api/form.rs"]
mod form;
#[path = "../../../crates/platform/ingress/src/webhooks/headers.rs"]
mod headers;
#[path = "../../../crates/platform/ingress/src/webhooks/path.rs"]
mod path;
#[path = "../../../crates/kernel/host/src/access/public.rs"]
mod public;
#[path = "../../../crates/platform/ingress/src/webhooks/sender.rs"]
mod sender;

use std::{
    net::IpAddr,
    pin::pin,
    task::{Context, Poll, Waker},
};

use fleet_types::AgentId;
use http::{HeaderMap, HeaderValue, request::Parts};
use percent_encoding::percent_decode_str;

use self::{body::Arriving, form::Form, refusal::Refusal};
use crate::{Check, Input};

pub const CHECKS: &[Check] = &[
    path_stays_public,
    headers_pass_unchanged,
    form_ignores_pieces,
    sender_cannot_be_forged,
    host_name_passes_no_forged_header,
];

/// Replaces the connection of a form.
mod body {
    pub struct Arriving(pub std::collections::VecDeque<Vec<u8>>);

    impl Arriving {
        pub async fn next(&mut self) -> Result<Option<hyper::body::Bytes>, super::Refusal> {
            Ok(self.0.pop_front().map(Into::into))
        }
    }
}

/// Replaces the answer to a malformed form.
mod refusal {
    #[derive(Debug, PartialEq)]
    pub struct Refusal(String);

    impl Refusal {
        pub fn invalid(why: String) -> Self {
            Self(why)
        }
    }
}

fn header<'a>(head: &'a Parts, name: &str) -> Result<Option<&'a str>, Refusal> {
    Ok(head.headers.get(name).and_then(|it| it.to_str().ok()))
}

/// Returns a path as a careless server reads it, which decodes the path and then parses a URL.
fn reread(path: &str) -> String {
    let decoded: String =
        percent_decode_str(path).decode_utf8_lossy().replace(['\t', '\n', '\r'], "");
    let path: &str = decoded.split(['?', '#', '\0']).next().unwrap_or_default();
    path.trim_end_matches(|it: char| it <= ' ').replace('\\', "/")
}

fn path_stays_public(input: &Input) -> Option<()> {
    let head: Parts = input.head()?;
    let (id, path): (AgentId, &str) = path::addressee(head.uri.path())?;
    assert_eq!(format!("/a/{id}{path}"), head.uri.path());
    let port: u32 = public::port(path, [("/h/*", 0), ("/h/own", 1)].into_iter())?;
    assert_eq!(port == 1, path == "/h/own");
    let once: String = reread(path);
    for read in [path, &once, &reread(&once)] {
        let climbs: bool = read.split('/').any(|it| it.split(';').next() == Some(".."));
        assert!(read.starts_with("/h/") && !climbs, "{path:?} is read as {read:?}");
    }
    Some(())
}

fn headers_pass_unchanged(input: &Input) -> Option<()> {
    let head: Parts = input.head()?;
    let mut cleaned: HeaderMap = head.headers.clone();
    headers::clean(&mut cleaned);
    for name in cleaned.keys() {
        assert_eq!(cleaned.get_all(name), head.headers.get_all(name));
        assert!(!["connection", "cookie", "upgrade", "x-forwarded-for"].contains(&name.as_str()));
    }
    assert!((1..=70).contains(&form::boundary(&head).ok()??.len()));
    Some(())
}

/// The name, the file's name and the content of each part of a form.
type Fields = Vec<(String, Option<String>, Vec<u8>)>;

async fn fields(bytes: &[u8], piece_bytes: usize) -> Result<Fields, Refusal> {
    let mut body: Arriving = Arriving(bytes.chunks(piece_bytes).map(Vec::from).collect());
    let mut form: Form<'_> = Form::new(&mut body, "b");
    let mut fields: Fields = Vec::new();
    while let Some(field) = form.field().await? {
        let mut content: Vec<u8> = Vec::new();
        while let Some(data) = form.data().await? {
            content.extend(data);
        }
        assert!(memchr::memmem::find(&content, b"\r\n--b").is_none());
        fields.push((field.name, field.file_name, content));
    }
    Ok(fields)
}

fn form_ignores_pieces(input: &Input) -> Option<()> {
    let bytes: Vec<u8> = input.with_crlf();
    let read = |piece_bytes: usize| -> Poll<Result<Fields, Refusal>> {
        pin!(fields(&bytes, piece_bytes)).poll(&mut Context::from_waker(Waker::noop()))
    };
    let [whole, in_pieces] = [usize::MAX, input.piece_bytes()].map(read);
    assert!(whole.is_ready());
    // Text between the parts meets its limit of 8 KiB only while the form waits for a piece.
    if bytes.len() < 8 << 10 || matches!(in_pieces, Poll::Ready(Ok(_))) {
        assert_eq!(whole, in_pieces);
    }
    Some(())
}

fn sender_cannot_be_forged(input: &Input) -> Option<()> {
    const NAME: &str = "x-forwarded-for";
    let head: Parts = input.head()?;
    let proxies: [IpAddr; 2] = [IpAddr::from([127, 0, 0, 1]), IpAddr::from([192, 0, 2, 1])];
    let stranger: IpAddr = IpAddr::from([192, 0, 2, 2]);
    assert_eq!(sender::find(stranger, &head.headers, &proxies), Some(stranger));
    let found: IpAddr = sender::find(proxies[0], &head.headers, &proxies)?;
    assert!(!proxies.contains(&found) && !found.to_canonical().is_loopback(), "{found}");
    // A sender can write only the entries before those of the proxies.
    let mut forged: HeaderMap = HeaderMap::new();
    forged.append(NAME, HeaderValue::from_static("192.0.2.3"));
    for value in head.headers.get_all(NAME) {
        forged.append(NAME, value.clone());
    }
    assert_eq!(sender::find(proxies[0], &forged, &proxies), Some(found));
    Some(())
}

/// Returns the cookies in the headers of one name. Attributes count as cookies.
fn cookies(all: &HeaderMap, name: &str) -> Vec<Vec<u8>> {
    let lines = all.get_all(name).into_iter();
    let pieces = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pieces.map(|it| it.trim_ascii().to_vec()).filter(|it| !it.is_empty()).collect()
}

fn is_of_page(cookie: &[u8]) -> bool {
    cookie.starts_with(b"__Host-fleet=") || cookie.starts_with(b"__Host-fleet-login=")
}

/// The node may also remove a cookie that a browser could turn into one of the page.
fn resembles_page(cookie: &[u8]) -> bool {
    memchr::memmem::find(cookie, b"__Host-fleet").is_some()
}

/// The same headers serve as a visitor's request and as the agent's answer.
fn host_name_passes_no_forged_header(input: &Input) -> Option<()> {
    let head: Parts = input.head()?;
    let is_socket: bool = input.variant % 2 == 1;
    let mut request: HeaderMap = head.headers.clone();
    headers::for_host_name(&mut request, "a.test", IpAddr::from([192, 0, 2, 2]), is_socket);
    let host: &str = request["host"].to_str().expect("ASCII");
    let port: &str = host.strip_prefix("a.test:").unwrap_or(host);
    assert!(host == "a.test" || port.parse::<u16>().is_ok(), "{host}");
    assert_eq!(request.contains_key("upgrade"), is_socket);
    for (name, value) in &request {
        let expected: &str = match name.as_str() {
            "host" | "x-forwarded-host" => host,
            "x-forwarded-for" => "192.0.2.2",
            "x-forwarded-proto" => "https",
            other => {
                let read: String = other.replace('_', "-");
                let trusted: [&str; 3] = ["fleet-", "x-forwarded-", "x-real-ip"];
                assert!(!trusted.iter().any(|it| read.starts_with(*it)), "{other}");
                continue;
            }
        };
        assert_eq!(value.as_bytes(), expected.as_bytes());
    }
    let mut own: Vec<Vec<u8>> = cookies(&head.headers, "cookie");
    own.retain(|it| !resembles_page(it));
    let mut passed: Vec<Vec<u8>> = cookies(&request, "cookie");
    assert!(!passed.iter().any(|it| is_of_page(it)));
    passed.retain(|it| !resembles_page(it));
    // `Connection` may name the header with the cookies.
    assert!(passed == own || passed.is_empty() && head.headers.contains_key("connection"));
    let mut answer: HeaderMap = head.headers;
    headers::from_host_name(&mut answer, is_socket);
    assert!(answer.get_all("set-cookie").iter().all(|it| !is_of_page(it.as_bytes().trim_ascii())));
    Some(())
}
