//! `fleet.v1.ActionService`.
//!
//! An action stays on the node that logged it, and the state knows only an agent's last two nodes.
//! So a reader first asks every node. A follower then asks only the nodes that get its agents.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_api::{Api, store::Store};
use fleet_client::{Identity, connect_node};
use fleet_control::auth::caller::Caller;
use fleet_core::{Agent, Node, NodeStatus, Rejection, State};
use fleet_proto::{
    error::{from_rejection, invalid_field, status},
    host::{
        ReadActionsRequest, ReadActionsResponse, action_log_service_client::ActionLogServiceClient,
    },
    resource,
    v1::{
        Action, ListActionsRequest, ListActionsResponse, UnaskedNode, WatchActionsRequest,
        WatchActionsResponse, action_service_server::ActionService,
    },
};
use fleet_runtime::shares::Pool;
use fleet_types::{AgentId, FleetName, NodeId, limits::WATCHERS_MAX, share};
use futures::{
    StreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

/// Number of actions for a request that states none.
const LIMIT: u32 = 100;
/// Most actions in a response.
const LIMIT_MAX: u32 = 10_000;
/// Longest wait for a node. Clients give a call up after 5 s.
const NODE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Pause between two questions of a follower.
const PAUSE: Duration = Duration::from_millis(500);
/// Time after which a follower gets an empty response, so that it notices a dead connection.
const QUIET_MAX: Duration = Duration::from_secs(2);

/// Serves `ActionService`.
pub(crate) struct Service {
    store: Store,
    identity: Identity,
    followers: Pool<FleetName>,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            identity: api.identity.clone(),
            followers: Pool::for_customers(WATCHERS_MAX),
        }
    }
}

/// The address and the name of a node to ask.
struct Source {
    id: NodeId,
    name: String,
    address: String,
    is_fenced: bool,
}

/// The leader's side of one call.
struct Reader {
    store: Store,
    identity: Identity,
    names_nodes: bool,
    fleet: FleetName,
    agent: Option<AgentId>,
    since_ms: u64,
    /// The last entry of each node that the caller has, or has skipped.
    positions: BTreeMap<NodeId, u64>,
    /// The nodes that have had an agent or have failed since the call began; none before the first
    /// round.
    followed: Option<BTreeSet<NodeId>>,
    channels: BTreeMap<(NodeId, String), Channel>,
}

fn checked_limit(limit: u32) -> Result<u32, Status> {
    if limit > LIMIT_MAX {
        let why: String = format!("{limit} actions are too many: ask for at most {LIMIT_MAX}");
        return Err(invalid_field("LIMIT_REACHED", "limit", &limit.to_string(), why));
    }
    Ok(if limit == 0 { LIMIT } else { limit })
}

/// Reads a token, which is "at" and then "-NODE.POSITION" for each node with actions.
fn parse_token(token: &str) -> Result<BTreeMap<NodeId, u64>, Status> {
    let pair = |text: &str| -> Option<(NodeId, u64)> {
        let (node, position) = text.split_once('.')?;
        Some((NodeId(node.parse().ok()?), position.parse().ok()?))
    };
    let mut parts = token.split('-');
    let positions = (parts.next() == Some("at")).then(|| parts.map(pair).collect::<Option<_>>());
    positions.flatten().ok_or_else(|| {
        let why: &str = "pass a token of an earlier response, or none";
        invalid_field("RESUME_TOKEN_INVALID", "resume_token", token, why)
    })
}

/// Returns the reason why a node has given no actions, in words that follow its name.
fn why_unasked(error: &Status) -> &'static str {
    match error.code() {
        Code::DataLoss => "cannot read its log of actions",
        _ => "does not answer",
    }
}

/// Gives the actions of one node their keys for sorting, which keep the node's order even if its
/// clock went back.
fn with_keys(actions: Vec<Action>, node: &str) -> impl Iterator<Item = ((i64, i32), Action)> {
    let mut latest: (i64, i32) = (0, 0);
    actions.into_iter().map(move |action| {
        latest = latest.max(action.time.map_or(latest, |it| (it.seconds, it.nanos)));
        (latest, Action { node_display_name: node.to_owned(), ..action })
    })
}

impl Reader {
    fn new(
        service: &Service,
        caller: &Caller,
        parent: &str,
        since_time: Option<prost_types::Timestamp>,
    ) -> Result<Self, Status> {
        let is_agent: bool = parent.contains("/agents/");
        let agent: Option<AgentId> =
            is_agent.then(|| resource::parse_agent("parent", parent)).transpose()?;
        let fleet: FleetName = match &agent {
            Some(id) => id.fleet.clone(),
            None => resource::parse_fleet("parent", parent)?,
        };
        let since: prost_types::Timestamp = since_time.unwrap_or_default();
        let since_ms: i64 =
            since.seconds.saturating_mul(1_000).saturating_add((since.nanos / 1_000_000).into());
        Ok(Self {
            store: service.store.clone(),
            identity: service.identity.clone(),
            names_nodes: !caller.is_limited(),
            fleet,
            agent,
            since_ms: u64::try_from(since_ms).unwrap_or(0),
            positions: BTreeMap::new(),
            followed: None,
            channels: BTreeMap::new(),
        })
    }

    /// Returns the user ids of the agents, and the nodes to ask.
    fn plan(&mut self, state: &State) -> Result<(Vec<u32>, Vec<Source>), Rejection> {
        let agents: Vec<&Agent> = match &self.agent {
            Some(id) => vec![state.agent(id).ok_or_else(|| Rejection::AgentUnknown(id.clone()))?],
            None if state.fleets().contains_key(&self.fleet) => {
                state.fleet_agents(&self.fleet).collect()
            }
            None => return Err(Rejection::FleetUnknown(self.fleet.clone())),
        };
        let is_first: bool = self.followed.is_none();
        let followed: &mut BTreeSet<NodeId> = self.followed.get_or_insert_default();
        for agent in &agents {
            followed.extend(agent.placement.as_ref().map(|it| it.node));
            followed.extend(agent.former.map(|(node, _)| node));
        }
        let is_asked = |node: &&Node| {
            node.status != NodeStatus::Joining && (is_first || followed.contains(&node.id))
        };
        let sources = state.nodes().values().filter(is_asked).map(|node| Source {
            id: node.id,
            name: node.name.to_string(),
            address: node.address.api.clone(),
            is_fenced: node.status == NodeStatus::Fenced,
        });
        Ok((agents.iter().map(|it| it.uid).collect(), sources.collect()))
    }

    /// Begins to ask a node. `request` lacks the node's position.
    fn ask(
        &mut self,
        source: Source,
        request: &ReadActionsRequest,
    ) -> impl Future<Output = (Source, Result<ReadActionsResponse, &'static str>)> + use<> {
        let after: u64 = self.positions.get(&source.id).copied().unwrap_or(0);
        let request: ReadActionsRequest = ReadActionsRequest { after, ..request.clone() };
        let key: (NodeId, String) = (source.id, source.address.clone());
        let channel: Option<Channel> = self.channels.get(&key).cloned().or_else(|| {
            let new: Channel = connect_node(&self.identity, source.id, &source.address).ok()?;
            self.channels.insert(key, new.clone());
            Some(new)
        });
        async move {
            // A node that is known to be away would delay every round by its timeout.
            let Some(channel) = channel.filter(|_| !source.is_fenced) else {
                return (source, Err("is lost"));
            };
            let mut client =
                ActionLogServiceClient::new(channel).max_decoding_message_size(8 << 20);
            let answer = timeout(NODE_TIMEOUT, client.read_actions(request)).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("")));
            (source, answer.map(Response::into_inner).map_err(|error| why_unasked(&error)))
        }
    }

    /// Asks the nodes once, and returns the latest of the actions that the caller lacks.
    async fn read(&mut self, limit: u32) -> Result<WatchActionsResponse, Status> {
        let store: Store = self.store.clone();
        let planned = store.read(|state| self.plan(state)).await?;
        let (uids, sources) = planned.map_err(|it| from_rejection(&it))?;
        let request: ReadActionsRequest = ReadActionsRequest {
            fleet: self.fleet.to_string(),
            agent: self.agent.as_ref().map(|it| it.agent.to_string()).unwrap_or_default(),
            uids,
            after: 0,
            since_ms: self.since_ms,
            // One more shows whether the limit leaves something out.
            limit: limit + 1,
        };
        let mut answers: FuturesUnordered<_> =
            sources.into_iter().map(|it| self.ask(it, &request)).collect();
        let mut response: WatchActionsResponse = WatchActionsResponse::default();
        let mut found: Vec<((i64, i32), Action)> = Vec::new();
        while let Some((source, answer)) = answers.next().await {
            match answer {
                Ok(ReadActionsResponse { actions, position }) => {
                    self.positions.extend((position > 0).then_some((source.id, position)));
                    found.extend(with_keys(actions, &source.name));
                    found.sort_by_key(|(key, _)| *key);
                    let surplus: usize = found.len().saturating_sub(limit as usize);
                    found.drain(..surplus);
                    response.omits_older |= surplus > 0;
                }
                Err(why) => {
                    self.followed.get_or_insert_default().insert(source.id);
                    let display_name = if self.names_nodes { source.name } else { String::new() };
                    response.unasked_nodes.push(UnaskedNode { display_name, message: why.into() });
                }
            }
        }
        let followed: &BTreeSet<NodeId> = self.followed.get_or_insert_default();
        self.channels.retain(|(node, _), _| followed.contains(node));
        response.unasked_nodes.sort_by_key(|it| (it.display_name.clone(), it.message.clone()));
        response.actions = found.into_iter().map(|(_, action)| action).collect();
        let pairs = self.positions.iter().map(|(node, position)| format!("-{}.{position}", node.0));
        response.resume_token = format!("at{}", String::from_iter(pairs));
        Ok(response)
    }

    /// Waits for new actions, and returns them, or after a while an empty response.
    async fn next(&mut self) -> Result<WatchActionsResponse, Status> {
        let end: Instant = Instant::now() + QUIET_MAX;
        loop {
            sleep(PAUSE).await;
            let response: WatchActionsResponse = self.read(LIMIT_MAX).await?;
            if !response.actions.is_empty() || Instant::now() + PAUSE >= end {
                return Ok(response);
            }
        }
    }
}

#[fleet_proto::service]
impl ActionService for Service {
    type WatchActionsStream = BoxStream<'static, Result<WatchActionsResponse, Status>>;

    async fn list_actions(
        &self,
        caller: Caller,
        request: ListActionsRequest,
    ) -> Result<ListActionsResponse, Status> {
        let ListActionsRequest { parent, limit, since_time } = request;
        let mut reader: Reader = Reader::new(self, &caller, &parent, since_time)?;
        let WatchActionsResponse { actions, unasked_nodes, omits_older, .. } =
            reader.read(checked_limit(limit)?).await?;
        Ok(ListActionsResponse { actions, unasked_nodes, omits_older })
    }

    async fn watch_actions(
        &self,
        caller: Caller,
        request: WatchActionsRequest,
    ) -> Result<Self::WatchActionsStream, Status> {
        let WatchActionsRequest { parent, limit, since_time, resume_token } = request;
        let mut reader: Reader = Reader::new(self, &caller, &parent, since_time)?;
        let mut limit: u32 = checked_limit(limit)?;
        if !resume_token.is_empty() {
            reader.positions = parse_token(&resume_token)?;
            limit = LIMIT_MAX;
        }
        let Some(place) = self.followers.take(caller.first_fleet().cloned()) else {
            let why: String = format!(
                "at most {WATCHERS_MAX} streams of WatchActions may be open, and {} for the grants \
                 of one fleet: close some pages",
                share::most(WATCHERS_MAX)
            );
            return Err(status(Code::ResourceExhausted, "LIMIT_REACHED", why, &[]));
        };
        let first: WatchActionsResponse = reader.read(limit).await?;
        let later = stream::try_unfold((reader, place), |(mut reader, place)| async move {
            Ok(Some((reader.next().await?, (reader, place))))
        });
        Ok(stream::iter([Ok(first)]).chain(later).boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_goes_back_keeps_the_order_of_its_node() {
        let at = |seconds: i64| Action {
            time: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            ..Action::default()
        };
        let keys = with_keys([5, 2, 7].map(at).into(), "n1").map(|(key, _)| key.0);
        assert_eq!(keys.collect::<Vec<_>>(), [5, 5, 7]);
    }
}
