//! Finds out who sends a request, and gives the request a client with the sender's rights.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use fleet_client::{Client, GrantToken, IF_ID_HEADER, Identity, InvalidGrantToken, Relay, Sender};
use fleet_mcp::Audience;
use fleet_proto::v1::{
    GetCallerRequest, GetCallerResponse, Member, grant_service_client::GrantServiceClient,
};
use fleet_types::AgentId;
use http::{StatusCode, header::AUTHORIZATION, request::Parts};
use tokio::sync::Mutex as AsyncMutex;
use tonic::{Code, metadata::AsciiMetadataValue};

use super::{chains::Continued, refusal::Refusal, repeats::Repeats};
use crate::backend::{Backend, KeyHolder};

/// Time for which a call tries the voters, which outlasts the election of a leader.
const PATIENCE: Duration = Duration::from_secs(10);
/// Most open requests of one agent.
const OF_AGENT_MAX: usize = 32;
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

/// The open requests of one sender.
#[derive(Default)]
struct Load {
    /// Id of the sender's fleet; none for a grant of the whole cluster.
    fleet: Option<String>,
    requests: usize,
    bytes: usize,
}

/// The open requests, by the name of their sender.
type Open = Arc<Mutex<BTreeMap<String, Load>>>;

/// Returns the loads of the senders of a fleet.
fn of_fleet<'a>(
    open: &'a BTreeMap<String, Load>,
    fleet: Option<&'a str>,
) -> impl Iterator<Item = &'a Load> {
    open.values().filter(move |it| fleet.is_some() && it.fleet.as_deref() == fleet)
}

/// The routes of one listener.
pub struct HttpApi {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) identity: Identity,
    /// The connections, and the voters for which they were opened.
    relay: Mutex<Option<(Vec<Member>, Relay)>>,
    open: Open,
    pub(super) repeats: Repeats,
    pub(super) continued: Continued,
    /// Held while a large request is parsed, because its values can take 100 times its size.
    pub(super) parsing: Arc<AsyncMutex<()>>,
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
    open: Open,
    sender: String,
    bytes: AtomicUsize,
}

impl Place {
    /// Counts further bytes that the request holds in memory.
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), Refusal> {
        let open: &mut BTreeMap<String, Load> = &mut self.open.lock().expect("no holder panics");
        let all: usize = open.values().map(|it| it.bytes).sum();
        let fleet: usize =
            of_fleet(open, open[&self.sender].fleet.as_deref()).map(|it| it.bytes).sum();
        let own: &mut Load = open.get_mut(&self.sender).expect("this request is open");
        if own.bytes + bytes > OF_SENDER_BYTES_MAX
            || fleet + bytes > OF_FLEET_BYTES_MAX
            || all + bytes > OPEN_BYTES_MAX
        {
            let why: &str = "this node has too many large requests open: try again";
            return Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, "OVERLOADED", why));
        }
        own.bytes += bytes;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.open.lock().expect("no holder panics");
        open.entry(self.sender.clone()).and_modify(|own| {
            own.requests -= 1;
            own.bytes -= self.bytes.load(Ordering::Relaxed);
        });
        open.retain(|_, own| own.requests > 0);
    }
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
            open: Open::default(),
            repeats: Repeats::default(),
            continued: Continued::default(),
            parsing: Arc::default(),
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

    pub(super) fn place(
        &self,
        sender: String,
        fleet: Option<&str>,
        own_max: usize,
    ) -> Result<Place, Refusal> {
        let mut open = self.open.lock().expect("no holder panics");
        let why = if open.get(&sender).is_some_and(|own| own.requests >= own_max) {
            format!("{sender} has {own_max} requests open at this node: wait for one of them")
        } else if of_fleet(&open, fleet).map(|it| it.requests).sum::<usize>() >= OF_FLEET_MAX {
            format!(
                "the fleet of {sender} has {OF_FLEET_MAX} requests open at this node: try again"
            )
        } else if open.values().map(|it| it.requests).sum::<usize>() >= OPEN_MAX {
            format!("this node has {OPEN_MAX} requests open: try again")
        } else {
            let new = || Load { fleet: fleet.map(str::to_owned), ..Load::default() };
            open.entry(sender.clone()).or_insert_with(new).requests += 1;
            return Ok(Place { open: self.open.clone(), sender, bytes: AtomicUsize::new(0) });
        };
        Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, "OVERLOADED", why))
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
        let place =
            self.place(format!("agent {id}"), Some(id.fleet.as_str()), OF_AGENT_MAX)?.into();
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
        let place = self.place(format!("the grant {}", token.name), fleet, OF_GRANT_MAX)?.into();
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
