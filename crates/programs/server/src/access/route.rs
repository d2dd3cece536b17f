//! Finds the node of an agent, without the leader wherever that is possible.
//!
//! A voter looks into its own state, and a worker asks a voter. The state of a follower may be some
//! milliseconds old, so a follower asks the leader about an agent that it does not know. An
//! outdated answer does no harm, because the called node refuses calls for agents that it does not
//! have.

use std::{
    collections::BTreeMap,
    error::Error,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use fleet_client::{Identity, connect_for_one_call, connect_to_agents};
use fleet_control::proposer::not_leader;
use fleet_core::{Desired, Rejection, State, model::NodeStatus};
use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    error::{from_rejection, reason, status},
    host::{
        FindAgentRequest, FindAgentResponse, route_service_client::RouteServiceClient,
        route_service_server::RouteService,
    },
    v1::Member,
};
use fleet_raft::Node;
use fleet_types::{AgentId, NodeId};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;
use tonic::{Code, Status, transport::Channel};

/// Connections to each node. Every open connection to an agent occupies one of the limited number
/// of streams of a connection.
const LINKS: usize = 8;
/// Pause between two checks whether the node of an open call was fenced.
const FENCE_POLL: Duration = Duration::from_millis(250);

/// The node of an agent.
pub(super) type Place = FindAgentResponse;

/// Finds the nodes of agents, and opens connections to those nodes.
pub struct Routes {
    /// This node.
    pub(super) own: NodeId,
    /// This node's Raft instance; none on a worker.
    raft: Option<Node>,
    members: watch::Receiver<Vec<Member>>,
    identity: Identity,
    links: Mutex<BTreeMap<(NodeId, usize), (String, Channel)>>,
    turn: AtomicUsize,
    /// Place in `members` of the voter that answered last. The first voter may be down for long.
    voter: AtomicUsize,
}

fn place(state: &State, id: &AgentId) -> Option<Place> {
    let agent = state.agent(id)?;
    let placement = agent.placement.as_ref()?;
    let node = state.nodes().get(&placement.node)?;
    let is_stopped = agent.desired == Desired::Stopped;
    let (node_display_name, api_address) = (node.name.to_string(), node.address.api.clone());
    Some(Place {
        node_id: node.id.0,
        node_display_name,
        api_address,
        is_stopped,
        repeats_chats: state.fleets().get(&id.fleet).and_then(|it| state.repeats_chats(it)),
        chats_run_once: false,
        backup_days: state.backups().map_or(0, fleet_control::backup::retention::days_kept),
        is_suspended: state.suspension(&id.fleet).is_some(),
    })
}

/// Returns why an agent has no node.
fn nowhere(state: &State, id: &AgentId) -> Status {
    let Some(agent) = state.agent(id) else {
        return from_rejection(&Rejection::AgentUnknown(id.clone()));
    };
    match agent.desired {
        Desired::Stopped if state.suspension(&id.fleet).is_some() => suspended(id),
        Desired::Stopped => stopped(id),
        Desired::Running => away(id, "waits for a node; `agent explain` says why"),
    }
}

/// Returns the refusal for an agent that its owner has stopped.
fn stopped(id: &AgentId) -> Status {
    let why = format!("agent {id} is stopped: start it with `agent start`");
    status(Code::FailedPrecondition, "AGENT_STOPPED", why, &[("subject", &id.to_string())])
}

/// Returns the refusal for a stopped agent that `agent start` cannot start.
fn suspended(id: &AgentId) -> Status {
    let why = format!(
        "agent {id} is stopped, and its fleet is suspended: an admin must first run \
         `fleet-cluster fleet resume {}`",
        id.fleet
    );
    status(Code::FailedPrecondition, "FLEET_SUSPENDED", why, &[("subject", &id.to_string())])
}

/// Returns the refusal for an agent that is to run and cannot be reached now.
fn away(id: &AgentId, why: &str) -> Status {
    let subject = id.to_string();
    status(Code::Unavailable, "AGENT_AWAY", format!("agent {id} {why}"), &[("subject", &subject)])
}

/// Returns the refusal of an agent's node with the reason that the cluster knows.
///
/// A node has no assignment of an agent that was never to run there.
pub(super) fn with_known_reason(refusal: Status, id: &AgentId, place: &Place) -> Status {
    match reason(&refusal).as_deref() {
        Some("AGENT_MOVED" | "AGENT_STOPPED") if place.is_suspended => suspended(id),
        Some("AGENT_MOVED") if place.is_stopped => stopped(id),
        _ => refusal,
    }
}

impl Routes {
    /// Finds agents from a node with this Raft instance, or through `members` from a worker.
    pub fn new(
        own: NodeId,
        raft: Option<Node>,
        members: watch::Receiver<Vec<Member>>,
        identity: Identity,
    ) -> Self {
        let (links, turn) = (Mutex::default(), AtomicUsize::default());
        Self { own, raft, members, identity, links, turn, voter: AtomicUsize::default() }
    }

    /// Returns one of the connections to a node.
    pub(crate) fn link(&self, node: NodeId, address: &str) -> Result<Channel, Status> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % LINKS;
        let mut links = self.links.lock().expect("no holder panics");
        if let Some((at, channel)) = links.get(&(node, turn))
            && at == address
        {
            return Ok(channel.clone());
        }
        let channel = connect_to_agents(&self.identity, node, address)?;
        links.insert((node, turn), (address.to_owned(), channel.clone()));
        Ok(channel)
    }

    /// Returns a connection to the voter that answered last; none if this node is a voter.
    pub(super) fn voter_link(&self) -> Result<Option<Channel>, Status> {
        if self.raft.is_some() {
            return Ok(None);
        }
        let voter = self.members.borrow().get(self.voter.load(Ordering::Relaxed)).cloned();
        let voter = voter.ok_or_else(|| not_leader(None))?;
        self.link(NodeId(voter.node_id), &voter.api_address).map(Some)
    }

    /// Returns a new connection to the node at `place`, which closes when the guard is dropped.
    pub(super) fn own_link(&self, place: &Place) -> Result<(Channel, DropGuard), Status> {
        connect_for_one_call(&self.identity, NodeId(place.node_id), &place.api_address)
    }

    async fn ask(&self, node: NodeId, address: &str, id: &AgentId) -> Result<Place, Status> {
        let mut client = RouteServiceClient::new(self.link(node, address)?);
        let request = FindAgentRequest { agent: Some(agent_key(id)) };
        match client.find_agent(request).await {
            Ok(place) => Ok(place.into_inner()),
            // The caller may repeat its call, because nothing was sent to the agent.
            Err(broken) if broken.source().is_some() => {
                let cause: String = fleet_client::cause(&broken);
                let why: String = format!("the voter at {address} does not answer ({cause})");
                Err(status(Code::Unavailable, "NO_LEADER", why, &[]))
            }
            Err(refusal) => Err(refusal),
        }
    }

    /// Returns an error for an open call once a fence has taken the agent from `node`.
    ///
    /// Never returns on a worker, which knows no fences and relies on the connection's keepalive.
    pub(super) async fn fenced(&self, id: &AgentId, node: NodeId) -> Status {
        let Some(raft) = &self.raft else { return std::future::pending().await };
        let has_lost_agent = |state: &State| {
            state.nodes().get(&node).is_some_and(|it| it.status == NodeStatus::Fenced)
                && place(state, id).is_none_or(|it| it.node_id != node.0)
        };
        loop {
            tokio::time::sleep(FENCE_POLL).await;
            if raft.read(has_lost_agent) {
                return Status::unavailable("the node has lost its lease");
            }
        }
    }

    /// Returns the node of an agent.
    pub(super) async fn find(&self, id: &AgentId) -> Result<Place, Status> {
        let Some(raft) = &self.raft else { return self.find_through_voters(id).await };
        if let Some(place) = raft.read(|state| place(state, id)) {
            return Ok(place);
        }
        let leader = raft.leader().ok_or_else(|| not_leader(None))?;
        if leader == raft.id() {
            return Err(raft.read(|state| nowhere(state, id)));
        }
        let address = raft.read(|state| Some(state.nodes().get(&leader)?.address.api.clone()));
        self.ask(leader, &address.ok_or_else(|| not_leader(Some(leader)))?, id).await
    }

    async fn find_through_voters(&self, id: &AgentId) -> Result<Place, Status> {
        let members = self.members.borrow().clone();
        let mut last = not_leader(None);
        let first = self.voter.load(Ordering::Relaxed);
        for turn in first..first + members.len() {
            let place = turn % members.len();
            let member = &members[place];
            match self.ask(NodeId(member.node_id), &member.api_address, id).await {
                // `AGENT_AWAY` comes from the leader, so no other voter knows more.
                Err(status)
                    if status.code() == Code::Unavailable
                        && reason(&status).as_deref() != Some("AGENT_AWAY") =>
                {
                    last = status;
                }
                answer => {
                    self.voter.store(place, Ordering::Relaxed);
                    return answer;
                }
            }
        }
        Err(last)
    }
}

/// Answers other nodes that look for an agent.
pub struct RouteAnswers(pub Arc<Routes>);

#[fleet_proto::service]
impl RouteService for RouteAnswers {
    async fn find_agent(&self, request: FindAgentRequest) -> Result<FindAgentResponse, Status> {
        let key = request.agent.unwrap_or_default();
        let id = parse_agent(&key.fleet, &key.agent);
        let id = id.map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.0.find(&id).await
    }
}
