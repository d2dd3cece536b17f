//! `fleet.v1.AccessService`: reaches agents from any node.
//!
//! Unlike the services in [`fleet_api`], every node answers these calls:
//!
//! 1. Find the agent's node, see `route.rs`.
//! 2. If the agent is here, let the host of this node answer, see `local.rs`.
//! 3. Otherwise make the same call at the agent's node, which answers in step 2.
//!
//! The agent's node refuses the call if the agent has just left. Then nothing has reached the
//! agent, so the call begins again with step 1.
//!
//! `chat.rs` decides about the repeats of messages.
//! `open.rs` does the same for the daemon itself, which passes on webhooks and calls to models.
//! `tcp_route.rs` does so for the clients of TCP routes.
//! `bots.rs` is `BotService`, and `embeddings.rs` adds the vectors to its searches.
//! `conversations.rs` is `ConversationService`, and `activity.rs` counts guests and messages.
//! `held_calls.rs` tells the leader of the calls of tools that need an approval.
//! `links.rs` extends blocks and erasures to the linked ids of a guest.
//!
//! This folder imports no other folder.

mod activity;
mod bots;
mod chat;
mod conversations;
mod embeddings;
mod held_calls;
mod links;
mod local;
mod open;
mod route;
mod tcp_route;

use std::{
    mem,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use fleet_control::auth::{
    caller::Caller,
    gate::{HOPS_HEADER, hops},
};
use fleet_core::model::GrantRole;
use fleet_host::Answers;
use fleet_ingress::models::Entry;
use fleet_proto::{
    error::{invalid_field, is_outcome_unknown, reason, status},
    host::route_service_server::RouteServiceServer,
    resource,
    v1::{
        AdmitPersonRequest, AdmitPersonResponse, ExecRequest, ExecResponse, GetActivityRequest,
        GetActivityResponse, InvokeToolRequest, InvokeToolResponse, LinkChannelRequest,
        LinkChannelResponse, ListToolsRequest, ListToolsResponse, ListWaitingPersonsRequest,
        ListWaitingPersonsResponse, OpenConnectionRequest, OpenConnectionResponse,
        ResetConfigRequest, ResetConfigResponse, SendMessageRequest, SendMessageResponse,
        WaitingPerson,
        access_service_client::AccessServiceClient,
        access_service_server::{AccessService, AccessServiceServer},
        bot_service_server::BotServiceServer,
        conversation_service_server::ConversationServiceServer,
        exec_request, open_connection_request,
    },
};
use fleet_types::{AgentId, NodeId, SessionName, limits};
use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
pub use local::{Command, LocalHost};
pub use route::Routes;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use tonic::{
    Code, Request, Response, Status, Streaming, codec::CompressionEncoding, metadata::MetadataMap,
    service::RoutesBuilder, transport::Channel,
};

use self::route::{Place, RouteAnswers, with_known_reason};

/// Attempts to reach an agent that moves.
const ATTEMPTS: usize = 20;
/// Attempts to reach an agent that only one of two nodes knows as stopped.
const ATTEMPTS_IF_STOPPED: usize = 4;
/// Pause between these attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Reaches all agents of the cluster from one node.
#[derive(Clone)]
pub struct Agents {
    host: Arc<dyn LocalHost>,
    routes: Arc<Routes>,
    /// The entry for models, which in turn holds this value.
    entry: Arc<OnceLock<Weak<Entry>>>,
}

/// The node that answers a call.
enum Answering {
    /// This node.
    Here,
    /// Another node.
    There(Box<AccessServiceClient<Channel>>, Place),
}

/// Marks a call as forwarded, so that the called node answers it itself.
pub(crate) fn forwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(HOPS_HEADER, tonic::metadata::MetadataValue::from_static("1"));
    request
}

/// Returns the refusal of another node as the caller should see it.
fn explained(refusal: Status, place: &Place) -> Status {
    let node = &place.node_display_name;
    match refusal.code() {
        Code::Unimplemented => {
            let why = format!("node {node} runs an older version of fleet-cluster: upgrade it");
            status(Code::FailedPrecondition, "BUILD_TOO_OLD", why, &[("node", node)])
        }
        Code::Unavailable if reason(&refusal).is_none() => {
            node_away(&refusal, place, if never_sent(&refusal) { "none" } else { "unknown" })
        }
        _ => refusal,
    }
}

/// Returns the refusal for an agent whose node does not answer.
fn node_away(error: &Status, place: &Place, outcome: &str) -> Status {
    let node = &place.node_display_name;
    let why = format!(
        "node {node}, which has the agent, does not answer at {} ({})",
        place.api_address,
        fleet_client::cause(error)
    );
    status(Code::Unavailable, "AGENT_AWAY", why, &[("node", node), ("outcome", outcome)])
}

/// Gives a broken connection the code `UNAVAILABLE`, for a call that is safe to repeat.
fn repeatable(error: Status) -> Status {
    if error.code() == Code::Unavailable || std::error::Error::source(&error).is_none() {
        return error;
    }
    Status::unavailable(fleet_client::cause(&error))
}

/// Returns a stream of requests that begins with `first`, and a sender for the other requests.
///
/// The other requests stay with this node until the agent's node has accepted the call, so that a
/// refused call can be repeated.
fn requests<T: Send + 'static>(
    first: T,
) -> (impl Stream<Item = T> + Send + 'static, oneshot::Sender<Streaming<T>>) {
    let (accepted, rest) = oneshot::channel::<Streaming<T>>();
    let rest = stream::once(rest).filter_map(|rest| std::future::ready(rest.ok())).flatten();
    // An error means that the caller has gone, which ends the stream.
    let rest = rest.take_while(|request| std::future::ready(request.is_ok()));
    let rest = rest.filter_map(|request| std::future::ready(request.ok()));
    (stream::once(std::future::ready(first)).chain(rest), accepted)
}

impl Agents {
    /// Reaches agents through the host of this node and through `routes`.
    pub fn new(host: Arc<dyn LocalHost>, routes: Arc<Routes>) -> Self {
        Self { host, routes, entry: Arc::default() }
    }

    /// Names the entry through which searches reach their models.
    pub fn use_entry(&self, entry: &Arc<Entry>) {
        self.entry.get_or_init(|| Arc::downgrade(entry));
    }

    /// Returns the node that answers a call, and the place of the agent unless another node has
    /// looked that up.
    async fn answering(
        &self,
        id: &AgentId,
        is_forwarded: bool,
    ) -> Result<(Answering, Place), Status> {
        if is_forwarded {
            return Ok((Answering::Here, Place::default()));
        }
        let place = self.routes.find(id).await?;
        let node = NodeId(place.node_id);
        if node == self.routes.own {
            return Ok((Answering::Here, place));
        }
        let client = AccessServiceClient::new(self.routes.link(node, &place.api_address)?);
        let client = client.max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX);
        Ok((Answering::There(Box::new(client), place.clone()), place))
    }

    /// Makes a call at the agent's node, and again if the agent has just left that node.
    async fn reach<'c, T>(
        &self,
        name: &str,
        headers: &MetadataMap,
        call: impl Fn(AgentId, Answering) -> BoxFuture<'c, Result<T, Status>>,
    ) -> Result<T, Status> {
        let id = resource::parse_agent("name", name)?;
        let is_forwarded = hops(headers.as_ref()) > 0;
        let mut attempt = 1;
        loop {
            let (answering, place) = self.answering(&id, is_forwarded).await?;
            let answer: Result<T, Status> = tokio::select! {
                biased;
                answer = call(id.clone(), answering) => answer,
                error = self.routes.fenced(&id, NodeId(place.node_id)), if !is_forwarded => {
                    Err(error)
                }
            };
            let refusal = match answer {
                Ok(answer) => return Ok(answer),
                Err(refusal) => explained(refusal, &place),
            };
            // This node and the agent's node may hear of a start or a move a moment apart.
            let is_in_doubt = match reason(&refusal).as_deref() {
                Some("AGENT_MOVED") => !place.is_stopped || attempt < ATTEMPTS_IF_STOPPED,
                Some("AGENT_STOPPED") => !place.is_stopped && attempt < ATTEMPTS_IF_STOPPED,
                _ => false,
            };
            if is_forwarded || !is_in_doubt || attempt == ATTEMPTS {
                return Err(with_known_reason(refusal, &id, &place));
            }
            attempt += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Passes on the reply from another node, until the connection breaks or the node is fenced.
    fn relay_reply<T: Send + 'static>(
        &self,
        id: AgentId,
        place: Place,
        answers: Streaming<T>,
    ) -> Answers<T> {
        let parts = stream::try_unfold(
            (answers, self.routes.clone(), id, place),
            |(mut answers, routes, id, place)| async move {
                let next: Result<Option<T>, Status> = tokio::select! {
                    biased;
                    next = answers.message() => next,
                    error = routes.fenced(&id, NodeId(place.node_id)) => Err(error),
                };
                let next: Option<T> = next.map_err(|it| lost(&id, &place, it))?;
                Ok(next.map(|part| (part, (answers, routes, id, place))))
            },
        );
        Box::pin(parts)
    }
}

/// Adds the services to the listener of the public API.
pub fn add_services(listener: &mut RoutesBuilder, agents: &Agents) {
    listener.add_service(
        AccessServiceServer::new(agents.clone())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX + limits::ATTACHMENTS_BYTES_MAX)
            .max_encoding_message_size(4 * limits::MESSAGE_BYTES_MAX),
    );
    listener.add_service(
        ConversationServiceServer::new(agents.clone())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX),
    );
    listener.add_service(
        BotServiceServer::new(agents.clone())
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX),
    );
    listener.add_service(RouteServiceServer::new(RouteAnswers(agents.routes.clone())));
}

/// Returns the refusal for a reply that broke off between two nodes.
fn lost(id: &AgentId, place: &Place, error: Status) -> Status {
    if reason(&error).is_some() {
        return error;
    }
    let cause = fleet_client::cause(&error);
    let why = format!("the node of agent {id} is gone, and its reply with it: {cause}");
    let node: &str = &place.node_display_name;
    status(Code::Aborted, "REPLY_LOST", why, &[("subject", &id.to_string()), ("node", node)])
}

/// Returns the error for a command whose connection broke between two nodes.
fn command_lost(id: &AgentId, place: &Place, error: Status) -> Status {
    // Only a broken connection has a source. Other errors are answers of the agent's node.
    if std::error::Error::source(&error).is_none() {
        return error;
    }
    let why = format!(
        "the connection to agent {id} on node {} broke, which ends the command; the command may \
         have done a part of its work",
        place.node_display_name
    );
    Status::new(error.code(), why)
}

/// Returns whether a call failed before anything was sent, because there was no connection.
fn never_sent(error: &Status) -> bool {
    let source = std::error::Error::source(error);
    std::iter::successors(source, |error| error.source()).any(|it| it.is::<tonic::ConnectError>())
}

/// Returns an idempotency key for a request without one.
fn request_id(stated: String) -> Result<String, Status> {
    resource::parse_request_id(&stated)?;
    Ok(if stated.is_empty() { fleet_client::request_id() } else { stated })
}

/// Returns whether an agent could read the text of a caller or of an owner as a command.
fn may_be_command(text: &str, role: GrantRole) -> bool {
    // JavaScript also trims a byte order mark, and Python some control characters.
    let is_trimmed = |c: char| c.is_whitespace() || c.is_control() || c == '\u{feff}';
    let text: &str = text.trim_start_matches(is_trimmed);
    match role {
        // Programs send JSON and markup, which must arrive unchanged.
        GrantRole::Caller => text.starts_with(['/', '!']),
        _ => text.starts_with(|first: char| !first.is_alphanumeric()),
    }
}

/// Keeps a message of the role caller or owner out of the sessions and replies of others, and from
/// being read as a command.
fn set_apart(message: &mut SendMessageRequest, caller: &Caller) {
    let sender: String = caller.sender();
    message.session = SessionName::of_message(&message.session).within_grant(&sender).into();
    message.request_id =
        const_hex::encode(Sha256::digest(format!("{sender} {}", message.request_id)));
    message.no_commands = true;
    // `no_commands` covers only the signs that the runtime's definition names.
    if may_be_command(&message.text, caller.role()) {
        message.text = format!("Message from {}:\n{}", caller.name_with_person(), message.text);
    }
}

/// Moves the caption of a message with files to `text`, where the checks and the host expect it.
fn take_caption(message: &mut SendMessageRequest) -> Result<(), Status> {
    let has_files: bool = !message.attachments.is_empty();
    if has_files {
        mem::swap(&mut message.text, &mut message.caption);
    }
    if message.caption.is_empty() {
        return Ok(());
    }
    let field: &str = if has_files { "text" } else { "caption" };
    let why: &str = "use `caption` for a message with attachments, and otherwise `text`";
    Err(invalid_field("INVALID_ARGUMENTS", field, &message.caption, why))
}

fn no_start() -> Status {
    let why = "the first message of the call must name the agent";
    invalid_field("START_MISSING", "start", "", why)
}

/// A call with a stream of requests that the agent's node has accepted.
enum Begun<H, Q, A> {
    /// This node answers.
    Here(H),
    /// Another node answers, and waits for the other requests.
    There(Answers<A>, oneshot::Sender<Streaming<Q>>),
}

impl<H, Q, A: Send + 'static> Begun<H, Q, A> {
    /// Passes the other requests on, and returns the answers.
    fn carry(
        self,
        rest: Streaming<Q>,
        here: impl FnOnce(H, Streaming<Q>) -> Answers<A>,
    ) -> Response<Answers<A>> {
        Response::new(match self {
            Self::Here(begun) => here(begun, rest),
            Self::There(answers, accepted) => {
                // This fails if the other node has ended the call already, which its answer says.
                let _ = accepted.send(rest);
                answers
            }
        })
    }
}

#[fleet_proto::service]
impl AccessService for Agents {
    type OpenConnectionStream = Answers<OpenConnectionResponse>;

    async fn open_connection(
        &self,
        request: Request<Streaming<OpenConnectionRequest>>,
    ) -> Result<Response<Self::OpenConnectionStream>, Status> {
        let (headers, _, mut rest) = request.into_parts();
        let first = rest.message().await?.and_then(|first| first.part);
        let Some(open_connection_request::Part::Start(start)) = first else {
            return Err(no_start());
        };
        let start = &start;
        let begin = |id: AgentId, answering| {
            let begun = async move {
                let Answering::There(mut client, _) = answering else {
                    return Ok(Begun::Here(self.host.connect(&id, start).await?));
                };
                let part = Some(open_connection_request::Part::Start(start.clone()));
                let (requests, accepted) = requests(OpenConnectionRequest { part });
                let answers =
                    client.open_connection(forwarded(requests)).await.map_err(repeatable)?;
                Ok(Begun::There(answers.into_inner().boxed(), accepted))
            };
            begun.boxed()
        };
        let begun = self.reach(&start.name, &headers, begin).await?;
        Ok(begun.carry(rest, fleet_host::Connection::carry))
    }

    type ExecStream = Answers<ExecResponse>;

    async fn exec(
        &self,
        request: Request<Streaming<ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let (headers, _, mut rest) = request.into_parts();
        let first = rest.message().await?.and_then(|first| first.part);
        let Some(exec_request::Part::Start(start)) = first else { return Err(no_start()) };
        let start = &start;
        let begin = |id: AgentId, answering| {
            let begun = async move {
                let Answering::There(_, place) = answering else {
                    return Ok(Begun::Here(self.host.exec(&id, start).await?));
                };
                // The command must end with its caller, even if the command reads no input.
                let (link, closes) = self.routes.own_link(&place)?;
                let part = Some(exec_request::Part::Start(start.clone()));
                let (requests, accepted) = requests(ExecRequest { part });
                let answers = AccessServiceClient::new(link).exec(forwarded(requests)).await?;
                let answers = answers.into_inner().map(move |answer| {
                    let _held_by_the_stream = &closes;
                    answer.map_err(|error| command_lost(&id, &place, error))
                });
                Ok(Begun::There(answers.boxed(), accepted))
            };
            begun.boxed()
        };
        let begun = self.reach(&start.name, &headers, begin).await?;
        Ok(begun.carry(rest, |command: Command, input| command(input)))
    }

    type SendMessageStream = Answers<SendMessageResponse>;

    async fn send_message(
        &self,
        request: Request<SendMessageRequest>,
    ) -> Result<Response<Self::SendMessageStream>, Status> {
        let (headers, extensions, mut message) = request.into_parts();
        message.request_id = request_id(message.request_id)?;
        take_caption(&mut message)?;
        if let Some(caller) = extensions.get::<Caller>()
            && matches!(caller.role(), GrantRole::Caller | GrantRole::Owner)
        {
            if SessionName::of_message(&message.session).test_guest().is_some() {
                let why = "the roles caller and owner cannot speak as a guest: leave out --guest";
                return Err(invalid_field("INVALID_ARGUMENTS", "session", &message.session, why));
            }
            set_apart(&mut message, caller);
        }
        let role: Option<GrantRole> = extensions.get::<Caller>().map(Caller::role);
        let response: Response<Answers<SendMessageResponse>> = if hops(headers.as_ref()) > 0 {
            Response::new(self.pass_message(&message, &headers).await?)
        } else {
            self.begin_chat(message).await?
        };
        let is_caller: bool = role == Some(GrantRole::Caller);
        Ok(if is_caller { response.map(chat::without_texts_of_events) } else { response })
    }

    async fn list_tools(
        &self,
        request: Request<ListToolsRequest>,
    ) -> Result<Response<ListToolsResponse>, Status> {
        let (headers, _, request) = request.into_parts();
        let request = &request;
        let list = |id: AgentId, answering| {
            let listed = async move {
                let Answering::There(mut client, _) = answering else {
                    let tools = self.host.list_tools(&id, request.clone()).await?;
                    return Ok(Response::new(ListToolsResponse { tools }));
                };
                client.list_tools(forwarded(request.clone())).await.map_err(repeatable)
            };
            listed.boxed()
        };
        self.reach(&request.name, &headers, list).await
    }

    async fn reset_config(
        &self,
        request: Request<ResetConfigRequest>,
    ) -> Result<Response<ResetConfigResponse>, Status> {
        let (headers, _, request) = request.into_parts();
        let request = &request;
        let reset = |id: AgentId, answering| {
            let done = async move {
                let Answering::There(mut client, _) = answering else {
                    return self
                        .host
                        .reset_config(&id, request.only_check)
                        .await
                        .map(Response::new);
                };
                client.reset_config(forwarded(request.clone())).await
            };
            done.boxed()
        };
        self.reach(&request.name, &headers, reset).await
    }

    async fn invoke_tool(
        &self,
        request: Request<InvokeToolRequest>,
    ) -> Result<Response<InvokeToolResponse>, Status> {
        let (headers, _, mut request) = request.into_parts();
        request.request_id = request_id(request.request_id)?;
        let request = &request;
        let invoke = |id: AgentId, answering| {
            let invoked = async move {
                let Answering::There(mut client, place) = answering else {
                    let result_json = self.host.invoke_tool(&id, request.clone()).await?;
                    return Ok(Response::new(InvokeToolResponse { result_json }));
                };
                let invoked = client.invoke_tool(forwarded(request.clone())).await;
                // A tool that may have run must not run again by itself.
                invoked.map_err(
                    |error| if never_sent(&error) { error } else { lost(&id, &place, error) },
                )
            };
            invoked.boxed()
        };
        self.reach(&request.name, &headers, invoke).await.map_err(|error| {
            if !is_outcome_unknown(&error) {
                return error;
            }
            let subject: String = resource::shortened(&request.name);
            status(Code::Aborted, "REPLY_LOST", error.message(), &[("subject", &subject)])
        })
    }

    type LinkChannelStream = Answers<LinkChannelResponse>;

    async fn link_channel(
        &self,
        request: Request<LinkChannelRequest>,
    ) -> Result<Self::LinkChannelStream, Status> {
        let asked: &LinkChannelRequest = request.get_ref();
        let link = |id: AgentId, answering: Answering| {
            let begun = async move {
                let Answering::There(mut client, place) = answering else {
                    return self.host.link_channel(&id, asked).await;
                };
                let answers: Response<Streaming<LinkChannelResponse>> =
                    client.link_channel(forwarded(asked.clone())).await.map_err(repeatable)?;
                Ok(self.relay_reply(id, place, answers.into_inner()))
            };
            begun.boxed()
        };
        self.reach(&asked.name, request.metadata(), link).await
    }

    async fn list_waiting_persons(
        &self,
        request: Request<ListWaitingPersonsRequest>,
    ) -> Result<Response<ListWaitingPersonsResponse>, Status> {
        let asked: &ListWaitingPersonsRequest = request.get_ref();
        let list = |id: AgentId, answering: Answering| {
            let listed = async move {
                let Answering::There(mut client, _) = answering else {
                    let persons: Vec<WaitingPerson> = self.host.list_waiting_persons(&id).await?;
                    return Ok(Response::new(ListWaitingPersonsResponse { persons }));
                };
                client.list_waiting_persons(forwarded(asked.clone())).await.map_err(repeatable)
            };
            listed.boxed()
        };
        self.reach(&asked.name, request.metadata(), list).await
    }

    async fn admit_person(
        &self,
        request: Request<AdmitPersonRequest>,
    ) -> Result<Response<AdmitPersonResponse>, Status> {
        let asked: &AdmitPersonRequest = request.get_ref();
        let admit = |id: AgentId, answering: Answering| {
            let admitted = async move {
                let Answering::There(mut client, _) = answering else {
                    self.host.admit_person(&id, asked).await?;
                    return Ok(Response::new(AdmitPersonResponse {}));
                };
                client.admit_person(forwarded(asked.clone())).await.map_err(repeatable)
            };
            admitted.boxed()
        };
        self.reach(&asked.name, request.metadata(), admit).await
    }

    async fn get_activity(
        &self,
        request: Request<GetActivityRequest>,
    ) -> Result<Response<GetActivityResponse>, Status> {
        self.activity(&request).await
    }
}
