//! Answers the listeners of all nodes: checks paths, stores requests and counts failures.
//! Also takes the calls of tools that need an approval, and the decisions about guests.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_api::Api;
use fleet_bots::Erasures;
use fleet_control::{
    auth::{
        gate::hops,
        sealing::{keyed_number, seal_webhook},
    },
    proposer::{SMALL, not_leader},
};
use fleet_core::{
    Agent, Desired, Lifecycle, Operation, Request as Idempotency, Role, State,
    commands::{CountWebhooks, StoreWebhook},
};
use fleet_host::rules::public_port;
use fleet_proto::{
    convert::storage::get_failures,
    error::from_rejection,
    host::{
        CheckPathRequest, CheckPathResponse, DropCallsRequest, DropCallsResponse, HoldCallRequest,
        HoldCallResponse, ListErasuresRequest, ListErasuresResponse, RecordErasureRequest,
        RecordErasureResponse, RecordProtectionRequest, RecordProtectionResponse,
        ReportFailuresRequest, ReportFailuresResponse, StoreRequestRequest, StoreRequestResponse,
        inbox_service_client::InboxServiceClient, inbox_service_server::InboxService,
    },
    resource,
    storage::HttpRequest,
    v1::agent::State as AgentState,
};
use fleet_raft::{Node, RaftStatus};
use fleet_tasks::Tasks;
use fleet_types::{AgentId, NodeId, Principal, limits::WEBHOOK_BYTES_MAX};
use prost::Message;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, transport::Channel};

use super::rate::Rates;
use crate::access::{Routes, forwarded};

/// Longest time to ask the leader whether a queue is empty. Afterwards the request is stored.
const CHECKING_MAX: Duration = Duration::from_secs(1);

/// The service of one voter.
pub(crate) struct Service {
    api: Arc<Api>,
    tasks: Arc<Tasks>,
    erasures: Erasures,
    routes: Arc<Routes>,
    rates: Mutex<Rates>,
}

/// Returns the path of a request, without the query.
pub(super) fn path_of(request: &HttpRequest) -> &str {
    request.target.split_once('?').map_or(&request.target, |(path, _)| path)
}

/// Returns the entry of an agent's stored paths that covers `path`.
pub(super) fn stored_as<'a>(agent: &'a Agent, path: &str) -> Option<&'a str> {
    let mut listed = agent.spec.stored_paths.iter().map(String::as_str);
    listed
        .find(|listed| public_port(path, std::iter::once((*listed, 0))).is_some())
        .or_else(|| Some(super::signatures::signed_path(agent, path)?.path))
}

/// Returns an agent if the agent exists and should run.
pub(super) fn running<'a>(state: &'a State, id: &AgentId) -> Option<&'a Agent> {
    state.agent(id).filter(|it| it.desired == Desired::Running && it.lifecycle == Lifecycle::Live)
}

fn parse_agent(name: &str) -> Result<AgentId, Status> {
    name.parse().map_err(|_| Status::invalid_argument("the agent's name is not valid"))
}

fn idempotency(request_id: &str) -> Result<Option<Idempotency>, Status> {
    // Nodes draw a random id for each request, and a hash of the content would tell about the body.
    Ok(resource::parse_request_id(request_id)?.map(|id| Idempotency { id, fingerprint: 0 }))
}

impl Service {
    pub(crate) fn new(api: Arc<Api>, tasks: Arc<Tasks>, routes: Arc<Routes>) -> Self {
        Self { erasures: Erasures::new(&api), api, tasks, routes, rates: Mutex::default() }
    }

    /// Returns a client for the leader; none if this node leads. A call is passed on only once.
    fn leader<T>(
        &self,
        request: &Request<T>,
    ) -> Result<Option<InboxServiceClient<Channel>>, Status> {
        let raft: &Node = &self.api.raft;
        let leader: NodeId = raft.leader().ok_or_else(|| not_leader(None))?;
        if leader == raft.id() {
            return Ok(None);
        }
        let address: String = raft
            .read(|state| Some(state.nodes().get(&leader)?.address.api.clone()))
            .filter(|_| hops(request.metadata().as_ref()) == 0)
            .ok_or_else(|| not_leader(Some(leader)))?;
        Ok(Some(InboxServiceClient::new(self.routes.link(leader, &address)?)))
    }

    /// Returns the bot that a node speaks for. A worker speaks only for its own bots.
    fn bot_of<T>(&self, request: &Request<T>, name: &str) -> Result<AgentId, Status> {
        let bot: AgentId = parse_agent(name)?;
        let may_speak = |state: &State| {
            let Some(Principal::Node(node)) = request.extensions().get() else { return false };
            state.home_of(&bot) == Some(*node)
                || state.nodes().get(node).is_some_and(|it| it.role == Role::Voter)
        };
        let is_own: bool = self.api.raft.read(may_speak);
        is_own.then_some(bot).ok_or_else(|| Status::unavailable("the bot is on another node"))
    }

    /// Ends a call at the next election, which comes seconds before a dead connection times out.
    async fn until_election<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let seen: RaftStatus = self.api.raft.status();
        tokio::select! {
            answer = call => answer,
            now = self.api.raft.status_after(&seen) => Err(not_leader(now.leader)),
        }
    }

    /// Answers from this node's state. Only the leader knows `must_queue`.
    fn look_up(&self, id: &AgentId, path: &str) -> CheckPathResponse {
        self.api.raft.read(|state| {
            let agent: Option<&Agent> =
                running(state, id).filter(|it| stored_as(it, path).is_some());
            // An agent that starts may listen already, and answer 404 until it has all its routes.
            let is_up = |agent: &Agent| {
                matches!(
                    self.api.observed.state(state, agent),
                    AgentState::Ready | AgentState::Unready
                )
            };
            CheckPathResponse {
                is_stored: agent.is_some(),
                is_signed: agent
                    .is_some_and(|it| super::signatures::signed_path(it, path).is_some()),
                must_queue: agent
                    .is_some_and(|it| !is_up(it) || state.queued_webhooks(id).next().is_some()),
                is_failing: state.webhook_counts().get(id).is_some_and(|it| it.in_a_row > 0),
            }
        })
    }

    /// Returns the number under which the log counts an address; none if no limit applies.
    ///
    /// A signed path has no limit, because its service sends all requests from few addresses.
    fn limited_sender(&self, id: &AgentId, path: &str, address: &str) -> Option<u64> {
        let limits = |agent: &Agent| {
            agent.spec.limit_senders && super::signatures::signed_path(agent, path).is_none()
        };
        if address.is_empty() || !self.api.raft.read(|state| running(state, id).is_some_and(limits))
        {
            return None;
        }
        // From a plain hash, a reader of the log could find the address by trying all of them.
        let content: String = format!("sender of a webhook\0{id}\0{address}");
        Some(keyed_number(&self.api.secrets.agent_token_key, content.as_bytes()))
    }

    async fn store(&self, call: StoreRequestRequest) -> Result<(), Status> {
        let agent: AgentId = parse_agent(&call.agent)?;
        let key: Option<Idempotency> = idempotency(&call.request_id)?;
        let request: HttpRequest = call
            .request
            .filter(|it| it.encoded_len() <= WEBHOOK_BYTES_MAX)
            .ok_or_else(|| Status::invalid_argument("the request is missing or too large"))?;
        let raft: &Node = &self.api.raft;
        raft.linearize().await.map_err(|_| not_leader(None))?;
        if raft.read(|state| key.as_ref().is_some_and(|it| state.requests().contains_key(&it.id))) {
            return Ok(());
        }
        let is_admitted = |state: &State| {
            running(state, &agent).is_some_and(|it| {
                super::signatures::admits(state, &self.api.secrets.sealing, it, &request)
            })
        };
        if !self.look_up(&agent, path_of(&request)).is_stored || !raft.read(is_admitted) {
            return Err(Status::not_found("no running agent has this stored path"));
        }
        let sealed: Vec<u8> = seal_webhook(&self.api.secrets.sealing, &agent, &request);
        let bytes: usize = sealed.len();
        let sender: Option<u64> = self.limited_sender(&agent, path_of(&request), &call.sender);
        // Check before the proposal, because a rejected command takes room in the log, too.
        let rules: u32 = raft.rules();
        raft.read(|state| state.check_sender_room(&agent, sender, bytes))
            .and_then(|()| raft.read(|state| state.check_webhook_room(&agent, bytes, rules)))
            .and_then(|()| {
                let mut rates = self.rates.lock().expect("no holder panics");
                rates.admit(&agent, sender, bytes, Instant::now())
            })
            .map_err(|limit| from_rejection(&limit))?;
        let operation: Operation = Operation::StoreWebhook(StoreWebhook { agent, sealed, sender });
        self.api.proposer.commit(key, SMALL + bytes, Box::new(|_| Ok(operation))).await.map(drop)
    }

    async fn count(&self, call: ReportFailuresRequest) -> Result<(), Status> {
        let bytes: usize = call.encoded_len();
        let key: Option<Idempotency> = idempotency(&call.request_id)?;
        let mut count: CountWebhooks = get_failures(call.failures.unwrap_or_default())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.api.raft.read(|state| count.agents.retain(|id, _| state.agent(id).is_some()));
        if count.agents.is_empty() {
            return Ok(());
        }
        let admitted: Result<(), fleet_core::Rejection> =
            self.rates.lock().expect("no holder panics").admit_report(bytes, Instant::now());
        admitted.map_err(|limit| Status::unavailable(limit.to_string()))?;
        let operation: Operation = Operation::CountWebhooks(count);
        self.api.proposer.commit(key, bytes, Box::new(|_| Ok(operation))).await.map(drop)
    }
}

#[fleet_proto::service]
impl InboxService for Service {
    async fn check_path(
        &self,
        request: Request<CheckPathRequest>,
    ) -> Result<Response<CheckPathResponse>, Status> {
        let call: &CheckPathRequest = request.get_ref();
        let id: AgentId = parse_agent(&call.agent)?;
        let known: CheckPathResponse = self.look_up(&id, &call.path);
        if !known.is_stored {
            return Ok(Response::new(known));
        }
        // This voter may not have applied a request that another node has just acknowledged.
        let asking = self.until_election(async {
            if let Some(mut leader) = self.leader(&request)? {
                return leader.check_path(forwarded(call.clone())).await;
            }
            self.api.raft.linearize().await.map_err(|_| not_leader(None))?;
            Ok(Response::new(self.look_up(&id, &call.path)))
        });
        match timeout(CHECKING_MAX, Box::pin(asking)).await {
            Ok(Ok(answer)) => Ok(Response::new(answer.into_inner())),
            _ => Ok(Response::new(CheckPathResponse { must_queue: true, ..known })),
        }
    }

    async fn store_request(
        &self,
        request: Request<StoreRequestRequest>,
    ) -> Result<StoreRequestResponse, Status> {
        let storing = async {
            match self.leader(&request)? {
                Some(mut leader) => {
                    leader.store_request(forwarded(request.into_inner())).await.map(drop)
                }
                None => self.store(request.into_inner()).await,
            }
        };
        self.until_election(Box::pin(storing)).await?;
        Ok(StoreRequestResponse {})
    }

    async fn hold_call(
        &self,
        request: Request<HoldCallRequest>,
    ) -> Result<HoldCallResponse, Status> {
        let asked: &HoldCallRequest = request.get_ref();
        let bot: AgentId = self.bot_of(&request, &asked.agent)?;
        let holding = async {
            match self.leader(&request)? {
                Some(mut it) => Ok(it.hold_call(forwarded(asked.clone())).await?.into_inner()),
                None => self.tasks.hold_call(&bot, &asked.call.clone().unwrap_or_default()).await,
            }
        };
        self.until_election(Box::pin(holding)).await
    }

    async fn drop_calls(
        &self,
        request: Request<DropCallsRequest>,
    ) -> Result<DropCallsResponse, Status> {
        let asked: &DropCallsRequest = request.get_ref();
        let bot: AgentId = self.bot_of(&request, &asked.agent)?;
        let dropping = async {
            match self.leader(&request)? {
                Some(mut leader) => leader.drop_calls(forwarded(asked.clone())).await.map(drop),
                None => self.tasks.drop_calls(&bot, &asked.guests, asked.is_erasure).await,
            }
        };
        self.until_election(Box::pin(dropping)).await?;
        Ok(DropCallsResponse {})
    }

    async fn record_erasure(
        &self,
        request: Request<RecordErasureRequest>,
    ) -> Result<RecordErasureResponse, Status> {
        let asked: &RecordErasureRequest = request.get_ref();
        let bot: AgentId = self.bot_of(&request, &asked.agent)?;
        let recording = async {
            match self.leader(&request)? {
                Some(mut it) => Ok(it.record_erasure(forwarded(asked.clone())).await?.into_inner()),
                None => self.erasures.record_erasure(&bot, asked).await,
            }
        };
        self.until_election(Box::pin(recording)).await
    }

    async fn record_protection(
        &self,
        request: Request<RecordProtectionRequest>,
    ) -> Result<RecordProtectionResponse, Status> {
        let asked: &RecordProtectionRequest = request.get_ref();
        let bot: AgentId = self.bot_of(&request, &asked.agent)?;
        let recording = async {
            match self.leader(&request)? {
                Some(mut it) => {
                    Ok(it.record_protection(forwarded(asked.clone())).await?.into_inner())
                }
                None => self.erasures.record_protection(&bot, asked).await,
            }
        };
        self.until_election(Box::pin(recording)).await
    }

    async fn list_erasures(
        &self,
        request: Request<ListErasuresRequest>,
    ) -> Result<ListErasuresResponse, Status> {
        let asked: &ListErasuresRequest = request.get_ref();
        let bot: AgentId = self.bot_of(&request, &asked.agent)?;
        let listing = async {
            match self.leader(&request)? {
                Some(mut it) => Ok(it.list_erasures(forwarded(asked.clone())).await?.into_inner()),
                None => self.erasures.list_erasures(&bot, &asked.earlier_agent).await,
            }
        };
        self.until_election(Box::pin(listing)).await
    }

    async fn report_failures(
        &self,
        request: Request<ReportFailuresRequest>,
    ) -> Result<ReportFailuresResponse, Status> {
        match self.leader(&request)? {
            Some(mut leader) => {
                drop(leader.report_failures(forwarded(request.into_inner())).await?)
            }
            None => self.count(request.into_inner()).await?,
        }
        Ok(ReportFailuresResponse {})
    }
}
