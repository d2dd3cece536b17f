//! Passes WebSockets on to the agents that state `public_sockets`.
//!
//! # Problem
//! An agent gets every connection from loopback, and gateways trust such callers: OpenClaw pairs a
//! local device without an approval.
//!
//! # Choice
//! The entry writes the handshake anew. It copies only the headers that a WebSocket needs, because
//! no list has all the headers from which some program reads an address.
//!
//! # Guarantees
//! - The agent gets one `X-Forwarded-For`, from the entry. Neither it nor `Host` names loopback.
//! - The caller's bytes reach the agent only after the agent has answered with 101.
//! - The caller sees no other answer of the agent, because the same path may serve a private page.

use std::{net::IpAddr, time::Duration};

use fleet_proto::resource::SOCKET_PREFIX;
use fleet_runtime::shares::{Part, Pool};
use fleet_types::{AgentId, FleetName};
use futures::future::try_join;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{HOST, SEC_WEBSOCKET_KEY, UPGRADE},
    uri::Authority,
};
use hyper::{
    body::{Bytes, Incoming},
    client::conn::http1,
    upgrade::{self, OnUpgrade, Upgraded},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, split},
    sync::Notify,
    time::timeout,
};
use tokio_util::io::InspectReader;
use tonic::{Code, Status};

use super::{
    exchange::{Body, away, nothing_here, said, whole},
    headers::{NOT_LOOPBACK, add_sender, add_upgrade, address_value},
    path::addressee,
};
use crate::backend::Connection;

/// Most WebSockets of this entry, without the reserve for fleets that have few.
const SOCKETS_MAX: usize = 2_048;
/// Most WebSockets of one machine at this entry.
const MACHINE_SOCKETS_MAX: usize = 128;
/// Most WebSockets of one machine to one agent at this entry.
const PAIR_SOCKETS_MAX: usize = 16;
/// Longest time in which the agent must answer the handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(30);
/// Silence of both sides after which a WebSocket ends, because its caller may have vanished.
const SILENCE_MAX: Duration = Duration::from_secs(600);
/// Longest time for telling a caller that its connection ends.
const CLOSING_MAX: Duration = Duration::from_secs(5);

/// A caller's machine, and the agent that it calls.
type Pair = (IpAddr, AgentId);

/// A WebSocket that counts until this value is dropped.
pub(super) type Counted = (Part<IpAddr>, Part<Pair>, Part<FleetName>);

/// A caller's request for a WebSocket.
pub(super) struct Handshake {
    pub(super) id: AgentId,
    /// The path in the form in which the agent's node looks it up among the WebSockets.
    pub(super) public_path: String,
    machine: IpAddr,
    target: Uri,
    headers: HeaderMap,
    upgrade: OnUpgrade,
}

/// Returns whether a `Host` is a name that stands for no loopback. Addresses do not count, because
/// they have too many spellings, like `127.1` and `0x7f.1`.
fn is_public_name(host: &HeaderValue) -> bool {
    let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
    let name: String = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let is_public = |(_, last): (&str, &str)| {
        last.starts_with(|it: char| it.is_ascii_alphabetic())
            && !matches!(last, "localhost" | "localdomain")
    };
    !authority.as_str().contains('@') && name.rsplit_once('.').is_some_and(is_public)
}

/// Returns the headers of one side that the other side gets in a handshake.
fn handshake_headers(sent: &HeaderMap, further: &[&str]) -> HeaderMap {
    let passes = |name: &str| name.starts_with("sec-websocket-") || further.contains(&name);
    let mut headers: HeaderMap = HeaderMap::new();
    for (name, value) in sent.iter().filter(|(name, _)| passes(name.as_str())) {
        headers.append(name, value.clone());
    }
    add_upgrade(&mut headers);
    headers
}

/// Returns the headers that an agent gets from a caller at `machine`.
fn for_agent(sent: &HeaderMap, machine: IpAddr) -> HeaderMap {
    let host: Option<HeaderValue> = sent.get(HOST).filter(|it| is_public_name(it)).cloned();
    let mut headers: HeaderMap =
        handshake_headers(sent, &["authorization", "origin", "user-agent"]);
    headers.insert(HOST, host.unwrap_or_else(|| address_value(NOT_LOOPBACK.into())));
    add_sender(&mut headers, machine);
    headers
}

/// Returns whether a request asks for a WebSocket.
pub(super) fn is_asked<B>(request: &Request<B>) -> bool {
    let sent: &HeaderMap = request.headers();
    request.method() == Method::GET
        && sent.get(UPGRADE).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"websocket"))
        && sent.contains_key(SEC_WEBSOCKET_KEY)
}

impl Handshake {
    /// Returns none unless the request asks an agent for a WebSocket.
    pub(super) fn of<B>(request: &mut Request<B>, machine: IpAddr) -> Option<Self> {
        if !is_asked(request) {
            return None;
        }
        let uri: &Uri = request.uri();
        // Some clients drop the last slash of an address.
        let with_slash: String = format!("{}/", uri.path());
        let (id, path) = addressee(uri.path()).or_else(|| addressee(&with_slash))?;
        let query: String = uri.query().map(|it| format!("?{it}")).unwrap_or_default();
        let target: Uri = format!("{path}{query}").parse().ok()?;
        let public_path: String = format!("{SOCKET_PREFIX}{path}");
        let headers: HeaderMap = for_agent(request.headers(), machine);
        Some(Self { id, public_path, machine, target, headers, upgrade: upgrade::on(request) })
    }

    /// Sends the handshake to the agent, and returns the agent's answer.
    async fn send(&self, agent: Box<dyn Connection>) -> hyper::Result<Response<Incoming>> {
        let mut request: Request<Body> = Request::new(whole(Bytes::new()));
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = self.headers.clone();
        let (mut sender, transfer) = http1::handshake(TokioIo::new(agent)).await?;
        fleet_runtime::spawn(transfer.with_upgrades());
        sender.send_request(request).await
    }
}

/// Copies bytes until one side ends, or both are silent for [`SILENCE_MAX`].
async fn carry(caller: impl AsyncRead + AsyncWrite, agent: impl AsyncRead + AsyncWrite) {
    let (from_caller, mut to_caller) = split(caller);
    let (from_agent, mut to_agent) = split(agent);
    let traffic: Notify = Notify::new();
    let mut from_caller = InspectReader::new(from_caller, |_| traffic.notify_one());
    let mut from_agent = InspectReader::new(from_agent, |_| traffic.notify_one());
    let silence = async { while timeout(SILENCE_MAX, traffic.notified()).await.is_ok() {} };
    // Both sides learn of an error by the end of their connection.
    tokio::select! {
        _ = copy(&mut from_agent, &mut to_caller) => {}
        _ = copy(&mut from_caller, &mut to_agent) => {}
        () = silence => {}
    }
    // This fails if the caller has gone.
    let _ = timeout(CLOSING_MAX, to_caller.shutdown()).await;
}

/// Joins both sides after the answer 101, and keeps the WebSocket counted until it ends.
pub(super) fn join(counted: Counted, caller: OnUpgrade, agent: OnUpgrade) {
    fleet_runtime::spawn(async move {
        let _held = counted;
        let sides: hyper::Result<(Upgraded, Upgraded)> = try_join(caller, agent).await;
        if let Ok((caller, agent)) = sides {
            carry(TokioIo::new(caller), TokioIo::new(agent)).await;
        }
    });
}

pub(super) fn too_many(status: StatusCode) -> Response<Body> {
    said(status, "too many WebSockets, try again later\n")
}

/// The WebSockets of this entry. They have limits of their own, so that webhooks keep their room.
pub(super) struct Sockets {
    of_machines: Pool<IpAddr>,
    of_pairs: Pool<Pair>,
    of_fleets: Pool<FleetName>,
}

impl Default for Sockets {
    fn default() -> Self {
        Self {
            of_machines: Pool::per_key(MACHINE_SOCKETS_MAX),
            of_pairs: Pool::per_key(PAIR_SOCKETS_MAX),
            of_fleets: Pool::with_reserve(SOCKETS_MAX),
        }
    }
}

impl Sockets {
    /// Counts a WebSocket until the result is dropped, or returns the status of its refusal.
    pub(super) fn count(&self, pair: Pair) -> Result<Counted, StatusCode> {
        let of_machine = self.of_machines.take(pair.0).ok_or(StatusCode::TOO_MANY_REQUESTS)?;
        let of_pair = self.of_pairs.take(pair.clone()).ok_or(StatusCode::TOO_MANY_REQUESTS)?;
        let Some(of_fleet) = self.of_fleets.take(pair.1.fleet.clone()) else {
            fleet_runtime::held_back::note(&pair.1.fleet, "public WebSockets");
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        };
        Ok((of_machine, of_pair, of_fleet))
    }

    /// Answers a handshake. Returns none if the agent has no such WebSocket, so that the request
    /// gets the same answer as without `Upgrade`.
    pub(super) async fn answer(
        &self,
        handshake: &Handshake,
        opening: impl Future<Output = Result<Box<dyn Connection>, Status>>,
        is_away: fn(&Status) -> bool,
    ) -> Option<Response<Body>> {
        let id: &AgentId = &handshake.id;
        let counted: Counted = match self.count((handshake.machine, id.clone())) {
            Ok(counted) => counted,
            Err(status) => return Some(too_many(status)),
        };
        let agent: Box<dyn Connection> = match opening.await {
            Ok(agent) => agent,
            Err(refusal) => {
                tracing::debug!(agent = %id, why = refusal.message(), "a WebSocket was refused");
                return (is_away(&refusal) || refusal.code() == Code::ResourceExhausted).then(away);
            }
        };
        let Ok(Ok(answer)) = timeout(HANDSHAKE_MAX, handshake.send(agent)).await else {
            return Some(said(StatusCode::BAD_GATEWAY, "no answer\n"));
        };
        let status: StatusCode = answer.status();
        if status != StatusCode::SWITCHING_PROTOCOLS {
            tracing::debug!(agent = %id, %status, "the agent refused a WebSocket");
            let may_pass: bool =
                status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            return Some(if may_pass { away() } else { nothing_here() });
        }
        let mut response: Response<Body> = said(status, "");
        *response.headers_mut() = handshake_headers(answer.headers(), &[]);
        join(counted, handshake.upgrade.clone(), upgrade::on(answer));
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::share;
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[test]
    fn only_a_public_name_stays_the_host() {
        let seen = |host: &'static str| {
            let sent = HeaderMap::from_iter([(HOST, HeaderValue::from_static(host))]);
            for_agent(&sent, [203, 0, 113, 5].into())
        };
        assert_eq!(seen("Bots.example.com:8443")[HOST], "Bots.example.com:8443");
        assert_eq!(seen("bots.test")["x-forwarded-for"], "203.0.113.5");
        for host in [
            "",
            "localhost",
            "LOCALHOST.:443",
            "a.localhost",
            "localhost.localdomain",
            "localhost:1@bots.test",
            "127.1",
            "0x7f.0x1",
            "2130706433",
            "[::1]:443",
            "[::ffff:127.0.0.1]",
        ] {
            assert_eq!(seen(host)[HOST], "192.0.0.8", "{host}");
        }
    }

    #[test]
    fn no_machine_and_no_fleet_takes_all_the_room() {
        let sockets = Sockets::default();
        let count = |machine: usize, agent: usize| {
            let address = IpAddr::from([192, 0, 2, u8::try_from(machine).unwrap()]);
            sockets.count((address, format!("f/a{agent}").parse().unwrap()))
        };
        let mut open: Vec<_> = (0..200).filter_map(|_| count(0, 0).ok()).collect();
        assert_eq!(open.len(), PAIR_SOCKETS_MAX);
        open.extend((1..200).filter_map(|agent| count(0, agent).ok()));
        assert_eq!(open.len(), MACHINE_SOCKETS_MAX);
        open.extend((0..2_000).filter_map(|number| count(1 + number % 100, number).ok()));
        assert_eq!(open.len(), SOCKETS_MAX);
        assert_eq!(count(200, 0).err(), Some(StatusCode::SERVICE_UNAVAILABLE));
        open.swap_remove(0);
        open.push(count(0, 0).unwrap());
        let of_other_fleet = |number: u8| {
            sockets.count((IpAddr::from([198, 51, 100, number]), "g/a".parse().unwrap())).ok()
        };
        open.extend((0..100).filter_map(of_other_fleet));
        assert_eq!(open.len(), SOCKETS_MAX + share::assured(SOCKETS_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_of_both_sides_ends_a_socket() {
        let (mut caller, near) = duplex(64);
        let (mut agent, far) = duplex(64);
        fleet_runtime::spawn(carry(near, far));
        for _ in 0..3 {
            assert!(timeout(SILENCE_MAX * 3 / 4, caller.read_u8()).await.is_err());
            agent.write_u8(7).await.unwrap();
            assert_eq!(caller.read_u8().await.unwrap(), 7);
        }
        assert_eq!(timeout(SILENCE_MAX * 2, caller.read(&mut [0])).await.unwrap().unwrap(), 0);
        assert_eq!(agent.read(&mut [0]).await.unwrap(), 0);
    }
}
