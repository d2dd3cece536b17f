//! Finds out who sends a request, and gives the request a client with the sender's rights.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::{Client, GrantToken, IF_ID_HEADER, Identity, InvalidGrantToken, Relay, Sender};
use fleet_mcp::Audience;
use fleet_proto::v1::{
    GetCallerRequest, GetCallerResponse, Member, grant_service_client::GrantServiceClient,
};
use fleet_runtime::shares::{Part, Pool, Queue};
use fleet_types::AgentId;
use http::{StatusCode, header::AUTHORIZATION, request::Parts};
use tonic::{Code, metadata::AsciiMetadataValue};

use super::{chains::Continued, refusal::Refusal, repeats::Repeats};
use crate::backend::{Backend, KeyHolder};

/// Time for which a call tries the voters, which outlasts the election of a leader.
const PATIENCE: Duration = Duration::from_secs(10);
/// Most open requests of one agent.
const OF_AGENT_MAX: usize = 32;
/// Most calls of one agent that wait for the copy of its HOME.
const OF_HOME_MAX: usize = 128;
/// Most open requests of one grant.
const OF_GRANT_MAX: usize = 512;
/// Most open requests of one listener. Each takes one of the 1,024 streams of the connection to a
/// voter, and one of the 2,560 connections that the public entry shares with webhooks.
const OPEN_MAX: usize = 960;
/// Most open requests of all agents and grants of one fleet.
const OF_FLEET_MAX: usize = 768;
/// Most bytes of the large requests of one fleet.
const OF_FLEET_BYTES_MAX: usize = 96 << 20;
/// Most bytes of the large requests of one sender.
const OF_SENDER_BYTES_MAX: usize = 64 << 20;
/// Most bytes of the large requests of one listener.
const OPEN_BYTES_MAX: usize = 128 << 20;

/// The open requests of one listener, by the names of their senders and of their fleets.
pub(super) struct Open {
    of_agents: Pool<String>,
    of_grants: Pool<String>,
    pub(super) of_homes: Pool<String>,
    /// A bot makes one report at a time.
    pub(super) of_reporters: Pool<String>,
    of_fleets: Pool<String>,
    bytes_of_senders: Pool<String>,
    bytes_of_fleets: Pool<String>,
}

impl Open {
    fn new() -> Self {
        Self {
            of_agents: Pool::per_key(OF_AGENT_MAX),
            of_grants: Pool::per_key(OF_GRANT_MAX),
            of_homes: Pool::per_key(OF_HOME_MAX),
            of_reporters: Pool::per_key(1),
            of_fleets: Pool::new(OPEN_MAX, OF_FLEET_MAX),
            bytes_of_senders: Pool::per_key(OF_SENDER_BYTES_MAX),
            bytes_of_fleets: Pool::new(OPEN_BYTES_MAX, OF_FLEET_BYTES_MAX),
        }
    }
}

/// The routes of one listener.
pub struct HttpApi {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) identity: Identity,
    /// The connections, and the voters for which they were opened.
    relay: Mutex<Option<(Vec<Member>, Relay)>>,
    pub(super) open: Open,
    pub(super) repeats: Repeats,
    pub(super) continued: Continued,
    /// The one turn to parse a large request, whose values can take 100 times its size.
    pub(super) parsing: Queue<Option<String>>,
}

/// The checked sender of a request.
pub(super) struct Admitted {
    /// Makes calls with the sender's rights.
    pub(super) client: Client,
    pub(super) audience: Audience,
    pub(super) place: Arc<Place>,
}

/// A request that counts towards the limits until this value is dropped.
pub(super) struct Place {
    /// None for a grant of the whole cluster.
    pub(super) fleet: Option<String>,
    _requests: [Part<String>; 2],
    /// The bytes in the shares of the sender and of its fleet.
    bytes: Mutex<[Part<String>; 2]>,
}

impl Place {
    /// Counts further bytes that the request holds in memory.
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), Refusal> {
        let mut parts = self.bytes.lock().expect("no holder panics");
        let [of_sender, of_fleet] = &mut *parts;
        let before: usize = of_sender.amount();
        if of_sender.resize(before + bytes) && of_fleet.resize(before + bytes) {
            return Ok(());
        }
        of_sender.resize(before);
        Err(overloaded("this node has too many large requests open: try again".into()))
    }
}

fn overloaded(why: String) -> Refusal {
    Refusal::new(StatusCode::TOO_MANY_REQUESTS, "OVERLOADED", why)
}

fn bearer(head: &Parts) -> Option<&str> {
    let (scheme, secret) = head.headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(secret.trim())
}

fn unknown(why: impl Into<String>) -> Refusal {
    Refusal::new(StatusCode::UNAUTHORIZED, "GRANT_TOKEN_INVALID", why)
}

impl HttpApi {
    /// Creates the routes for one listener, with connections of their own to the voters.
    pub fn new(backend: Arc<dyn Backend>, identity: Identity) -> Self {
        Self {
            backend,
            identity,
            relay: Mutex::default(),
            open: Open::new(),
            repeats: Repeats::default(),
            continued: Continued::default(),
            parsing: Queue::new(1, 1),
        }
    }

    pub(super) fn client(&self, sender: Sender<'_>) -> Result<Client, Refusal> {
        let members = self.backend.members();
        let voters = members.borrow();
        let mut known = self.relay.lock().expect("no holder panics");
        if known.as_ref().is_none_or(|(before, _)| *before != *voters) {
            *known = Relay::new(&self.identity, &voters).ok().map(|it| (voters.clone(), it));
        }
        let client = known.as_ref().map(|(_, relay)| relay.client(sender, PATIENCE));
        client.ok_or_else(|| Refusal::unavailable("this node knows no voter; try again"))
    }

    /// Admits a request of one of `senders`. A grant of the whole cluster has no `fleet`.
    pub(super) fn place(
        &self,
        senders: &Pool<String>,
        sender: String,
        fleet: Option<&str>,
    ) -> Result<Place, Refusal> {
        let fleet: Option<String> = fleet.map(str::to_owned);
        let of_sender: Part<String> = senders.take(sender.clone()).ok_or_else(|| {
            let most: usize = senders.share();
            overloaded(format!(
                "{sender} has {most} requests open at this node: wait for one of them"
            ))
        })?;
        let mut of_fleet: Part<String> = self.open.of_fleets.empty_part(fleet.clone());
        if !of_fleet.resize(1) {
            let why: String = if fleet.is_some() && of_fleet.amount_of_key() >= OF_FLEET_MAX {
                format!(
                    "the fleet of {sender} has {OF_FLEET_MAX} requests open at this node: try again"
                )
            } else {
                format!("this node has {OPEN_MAX} requests open: try again")
            };
            return Err(overloaded(why));
        }
        let bytes: [Part<String>; 2] = [
            self.open.bytes_of_senders.empty_part(sender),
            self.open.bytes_of_fleets.empty_part(fleet.clone()),
        ];
        Ok(Place { fleet, _requests: [of_sender, of_fleet], bytes: Mutex::new(bytes) })
    }

    /// Returns the agent whose key a request shows.
    pub(super) fn holder(&self, head: &Parts) -> Result<KeyHolder, Refusal> {
        bearer(head).and_then(|key| self.backend.holder_of(key)).ok_or_else(|| {
            let why = "the request lacks the key of an agent of this node: send \
                       `Authorization: Bearer $FLEET_KEY`";
            Refusal::new(StatusCode::UNAUTHORIZED, "NOT_ALLOWED", why)
        })
    }

    pub(super) fn admit_agent(&self, id: &AgentId) -> Result<Admitted, Refusal> {
        let sender: String = format!("agent {id}");
        let place = self.place(&self.open.of_agents, sender, Some(id.fleet.as_str()))?.into();
        Ok(Admitted { client: self.client(Sender::Agent(id))?, audience: Audience::Agent, place })
    }

    /// Lets a voter confirm the token of a request. Anybody can get these refusals, so they name
    /// neither the cluster nor its nodes.
    pub(super) async fn admit_grant(&self, head: &Parts) -> Result<Admitted, Refusal> {
        let missing = "the request has no token: send `Authorization: Bearer TOKEN`, with a token \
                       from `fleet-cluster access grant NAME --role caller --token`";
        let token: GrantToken = bearer(head)
            .ok_or_else(|| unknown(missing))?
            .parse()
            .map_err(|error: InvalidGrantToken| unknown(format!("authorization: {error}")))?;
        if token.cluster != self.identity.cluster {
            return Err(unknown("the token is of another cluster: use a token of this one"));
        }
        let client = self.client(Sender::Grant(&token))?;
        let ask =
            |link| async { GrantServiceClient::new(link).get_caller(GetCallerRequest {}).await };
        let checked = match client.call(ask).await {
            Err(refusal) if accepts_invitation(head, &refusal) => Ok(GetCallerResponse::default()),
            checked => checked,
        };
        let caller = checked.map_err(|status| match status.code() {
            Code::Unauthenticated => Refusal::from(status),
            _ => {
                tracing::debug!(why = status.message(), "no voter has checked a token");
                Refusal::unavailable("no voter can check the token now; try again")
            }
        })?;
        let fleet = caller.grant.as_ref().and_then(|it| it.fleet_ids.first()).map(String::as_str);
        let place =
            self.place(&self.open.of_grants, format!("the grant {}", token.name), fleet)?.into();
        let ids = head.headers.get_all(IF_ID_HEADER).iter().map(|it| it.as_bytes().try_into());
        let ids: Vec<AsciiMetadataValue> = ids
            .collect::<Result<_, _>>()
            .map_err(|_| Refusal::invalid_field(IF_ID_HEADER, "use only visible characters"))?;
        let client =
            if ids.is_empty() { client } else { self.client(Sender::GrantStating(&token, &ids))? };
        Ok(Admitted { client, audience: Audience::Role(caller.role()), place })
    }
}

/// Returns whether a request shows a true invitation to the only method that takes one.
fn accepts_invitation(head: &Parts, refusal: &tonic::Status) -> bool {
    let reason = fleet_proto::error::reason(refusal);
    head.uri.path() == "/fleet.v1.GrantService/AcceptInvitation"
        && matches!(reason.as_deref(), Some("INVITATION_NOT_ACCEPTED" | "INVITATION_USED"))
}
