//! Lets the node's daemon reach the scripted agents, with the refusals of the real host.

use std::{
    net::{SocketAddr, SocketAddrV4},
    sync::Arc,
};

use fleet_control::auth::membership::Membership;
use fleet_core::scheduler::condition::Outcome as Counted;
use fleet_definition::history;
use fleet_definition::models::entry_key;
use fleet_host::{
    Answers, Connection,
    rules::{check_message, public_port, refusal_for_caller as refused},
};
use fleet_ingress::{KeyHolder, Outbound};
use fleet_proto::{
    error::{RETURNING, status},
    host::{Addressee, Assignment},
    resource::{HOST_PREFIX, SOCKET_PREFIX},
    v1::{
        AdmitPersonRequest, AgentSpec, ConnectionOpened, ConnectionStart, ExecResponse, ExecStart,
        InvokeToolRequest, LinkChannelRequest, LinkChannelResponse, ListToolsRequest, Member,
        QrCode, ResetConfigResponse, SendMessageRequest, SendMessageResponse, TokenCounts, Tool,
        TurnEvent, TurnEventKind, WaitingPerson, link_channel_response,
        send_message_response::Part,
    },
};
use fleet_server::{Command, LocalHost};
use fleet_types::{AgentId, HostPort, NodeId};
use futures::{FutureExt, StreamExt, stream};
use tokio::{net::TcpStream, sync::watch};
use tonic::{Code, Status};

use super::{ScriptedHost, State, agent::Process};
use crate::script::Outcome;

fn moved(id: &AgentId) -> Status {
    refused(Code::Unavailable, "AGENT_MOVED", id, "is not on this node any more")
}

fn away(id: &AgentId, why: &str) -> Status {
    refused(Code::Unavailable, "AGENT_AWAY", id, why)
}

fn returning(id: &AgentId, why: &str) -> Status {
    let (away, subject) = (away(id, why), id.to_string());
    status(away.code(), "AGENT_AWAY", away.message(), &[("subject", &subject), RETURNING])
}

fn unsupported(id: &AgentId, why: &str) -> Status {
    refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, why)
}

/// Returns the stream of a reply: each word, and then the whole text.
fn parts_of(id: &AgentId, outcome: Outcome) -> Vec<Result<SendMessageResponse, Status>> {
    let counts: TokenCounts = TokenCounts {
        input_tokens: 10,
        cached_input_tokens: 2,
        output_tokens: 3,
        ..Default::default()
    };
    let part = |part: Part| {
        let usage: Option<TokenCounts> = matches!(part, Part::Reply(_)).then_some(counts);
        let is_cut = matches!(&part, Part::Reply(text) if text.ends_with('…'));
        Ok(SendMessageResponse { part: Some(part), usage, is_cut, ..Default::default() })
    };
    match outcome {
        Outcome::Reply(text) => {
            let words = text.split_inclusive(' ').map(|word| Part::Delta(word.into()));
            words.chain([Part::Reply(text.clone())]).map(part).collect()
        }
        Outcome::Fail(why) => vec![Err(refused(
            Code::FailedPrecondition,
            "AGENT_REFUSED",
            id,
            &format!("refused: {why}"),
        ))],
        Outcome::Crash => vec![Err(refused(Code::Aborted, "REPLY_LOST", id, "has ended"))],
    }
}

/// Returns the events with which every turn begins: a thought, and a tool that fails.
fn events() -> Vec<Result<SendMessageResponse, Status>> {
    let part = |(kind, tool, text): (TurnEventKind, &str, &str)| {
        let event: TurnEvent = TurnEvent {
            kind: kind.into(),
            tool: tool.into(),
            call_number: u32::from(!tool.is_empty()),
            text: text.into(),
            is_cut: false,
        };
        Ok(SendMessageResponse { part: Some(Part::Event(event)), ..Default::default() })
    };
    let all: [(TurnEventKind, &str, &str); 3] = [
        (TurnEventKind::Thinking, "", "Let me look."),
        (TurnEventKind::ToolBegan, "read", "menu.md"),
        (TurnEventKind::ToolFailed, "read", "no such\nfile"),
    ];
    all.into_iter().map(part).collect()
}

impl ScriptedHost {
    /// Returns the process of an agent that is ready on this node.
    pub(super) fn reach(&self, id: &AgentId) -> Result<Process, Status> {
        let order: Arc<Assignment> = self.assigned(id).ok_or_else(|| moved(id))?;
        if order.is_moving {
            return Err(returning(id, "is moving to another node"));
        }
        if !order.run {
            return Err(refused(Code::FailedPrecondition, "AGENT_STOPPED", id, "is stopped"));
        }
        let process: Option<Process> = self.state().ready.get(id).cloned();
        process
            .filter(|it| it.started_with.generation == order.generation)
            .ok_or_else(|| returning(id, "is starting"))
    }

    fn takes_messages(&self, spec: &AgentSpec) -> bool {
        let definition = spec.runtime.parse().ok().and_then(|name| self.runtimes.get(&name));
        definition.and_then(|it| it.conversation.as_ref()).is_some_and(|it| it.message.is_some())
    }

    fn public_port(&self, id: &AgentId, start: &ConnectionStart) -> Result<u32, Status> {
        let order: Arc<Assignment> = self.assigned(id).ok_or_else(|| moved(id))?;
        let path: &str = &start.public_path;
        let of_host_name: Option<&str> = Some(path).filter(|it| it.starts_with(HOST_PREFIX));
        if let Some(path) = path.strip_prefix(SOCKET_PREFIX).or(of_host_name) {
            return fleet_host::rules::socket_port(&order, path)
                .ok_or_else(|| refused(Code::NotFound, "PATH_NOT_PUBLIC", id, "has no such path"));
        }
        let listed = order.spec.iter().flat_map(|spec| &spec.public_paths);
        public_port(&start.public_path, listed.map(|(path, port)| (path.as_str(), *port)))
            .filter(|_| !start.needs_web_chat || order.spec.iter().any(|it| it.has_web_chat()))
            .ok_or_else(|| refused(Code::NotFound, "PATH_NOT_PUBLIC", id, "has no such path"))
    }
}

impl super::World {
    /// Returns the `$FLEET_KEY` of an agent on a node.
    pub(crate) fn key_of(&self, node: NodeId, id: &AgentId) -> Option<String> {
        let state = self.states.lock().expect("no holder panics").get(&node)?.clone();
        let state = state.lock().expect("no holder panics");
        state.assignments.agents.get(id).map(|it| entry_key(it))
    }
}

impl Membership for ScriptedHost {
    fn is_removed(&self, node: NodeId) -> bool {
        self.state()
            .nodes
            .as_ref()
            .is_some_and(|it| node.0 <= it.last && !it.node_ids.contains(&node.0))
    }

    fn are_certificates_ended(&self) -> bool {
        self.state().are_certificates_ended
    }

    fn meet(&self, members: Vec<Member>) {
        if self.state().epoch == 0 {
            self.members.send_replace(members);
        }
    }
}

#[tonic::async_trait]
impl LocalHost for ScriptedHost {
    fn members(&self) -> watch::Receiver<Vec<Member>> {
        self.members.subscribe()
    }

    async fn open_outbound(&self, _: SocketAddrV4, _: &HostPort) -> Result<Outbound, Status> {
        Err(Status::permission_denied("scripted agents have no sockets"))
    }

    fn uid_and_key_of(&self, id: &AgentId) -> Option<(u32, String)> {
        self.assigned(id).map(|it| (it.uid, entry_key(&it)))
    }

    fn holder_of(&self, key: &str) -> Option<KeyHolder> {
        let state: &State = &self.state();
        let (id, _) = state.assignments.agents.iter().find(|(_, it)| entry_key(it) == key)?;
        Some(KeyHolder {
            id: id.clone(),
            lease_ended: state.lease.clone().cancelled_owned().boxed(),
            copied: std::future::ready(Some(false)).boxed(),
            book_usage: std::sync::Arc::new(|_, _, _| ()),
        })
    }

    async fn check_leader(&self, addressee: Option<Addressee>) -> Result<(), Status> {
        let Addressee { term, node_id, epoch } = addressee.unwrap_or_default();
        self.admit(term, node_id, epoch).await
    }

    async fn connect(&self, id: &AgentId, start: &ConnectionStart) -> Result<Connection, Status> {
        self.connected().await;
        let offset: u32 = match start.public_path.as_str() {
            "" => start.port_offset,
            _ => self.public_port(id, start)?,
        };
        self.reach(id)?;
        let server: Option<SocketAddr> =
            self.world.scripts.with(id, |it| it.ports.get(&offset).copied());
        let server: SocketAddr = server.ok_or_else(|| away(id, "does not listen on the port"))?;
        let opened: ConnectionOpened = ConnectionOpened {
            node_display_name: self.me.name.to_string(),
            port: server.port().into(),
            page: String::new(),
            is_tcp_route: false,
        };
        Ok(Connection::new(TcpStream::connect(server).await?, opened))
    }

    /// Starts a command that writes nothing, and ends with its caller or with the agent.
    async fn exec(&self, id: &AgentId, _: &ExecStart) -> Result<Command, Status> {
        self.connected().await;
        let process: Process = self.reach(id)?;
        Ok(Box::new(|input| {
            let running = async move {
                process.ended.cancelled().await;
                drop(input);
                Ok(ExecResponse {
                    part: Some(fleet_proto::v1::exec_response::Part::ExitCode(137)),
                    interruption: "the agent has ended".into(),
                })
            };
            stream::once(running).boxed()
        }))
    }

    async fn send_message(
        &self,
        id: &AgentId,
        message: SendMessageRequest,
    ) -> Result<Answers<SendMessageResponse>, Status> {
        self.connected().await;
        check_message(&message)?;
        let process: Process = self.reach(id)?;
        if !process.started_with.spec.as_ref().is_some_and(|spec| self.takes_messages(spec)) {
            return Err(unsupported(id, "takes no messages"));
        }
        let open = self.observed.open_message(id, &message);
        let host: Self = self.clone();
        let id: AgentId = id.clone();
        let mut text: String = message.text + &message.caption;
        for file in &message.attachments {
            text += &format!("\n{}: {} bytes", file.name, file.data.len());
        }
        // The agent completes its reply even if the caller has gone.
        let replying = tokio::spawn(async move {
            let outcome: Outcome = host.work(&id, &process, text, message.session).await;
            let has_failed = matches!(outcome, Outcome::Fail(_) | Outcome::Crash);
            let counted = if has_failed { Counted::Failed } else { Counted::Replied };
            host.observed.close_message(&id, &open, counted);
            host.connected().await;
            parts_of(&id, outcome)
        });
        let reply = replying.map(|parts| stream::iter(parts.unwrap_or_default())).flatten_stream();
        let events = stream::iter(if message.accepts_events { events() } else { Vec::new() });
        Ok(events.chain(reply).boxed())
    }

    async fn list_tools(&self, id: &AgentId, _: ListToolsRequest) -> Result<Vec<Tool>, Status> {
        self.reach(id).and(Err(unsupported(id, "offers no tools")))
    }

    async fn invoke_tool(&self, id: &AgentId, _: InvokeToolRequest) -> Result<String, Status> {
        self.reach(id).and(Err(unsupported(id, "offers no tools")))
    }

    async fn reset_config(&self, id: &AgentId, _: bool) -> Result<ResetConfigResponse, Status> {
        self.assigned(id).ok_or_else(|| moved(id)).and(Err(unsupported(id, "keeps no keys")))
    }

    /// Shows one empty code, which nobody scans.
    async fn link_channel(
        &self,
        id: &AgentId,
        _: &LinkChannelRequest,
    ) -> Result<Answers<LinkChannelResponse>, Status> {
        self.connected().await;
        self.reach(id)?;
        let code: LinkChannelResponse = LinkChannelResponse {
            part: Some(link_channel_response::Part::Code(QrCode::default())),
        };
        Ok(stream::iter([Ok(code)]).chain(stream::pending()).boxed())
    }

    async fn list_waiting_persons(&self, id: &AgentId) -> Result<Vec<WaitingPerson>, Status> {
        self.reach(id).map(|_| Vec::new())
    }

    async fn admit_person(&self, id: &AgentId, _: &AdmitPersonRequest) -> Result<(), Status> {
        self.reach(id)?;
        Err(refused(Code::FailedPrecondition, "AGENT_REFUSED", id, "refused: nobody waits"))
    }

    /// Every agent has one conversation, whose only message repeats the request.
    async fn ask_history(
        &self,
        id: &AgentId,
        request: &history::Request,
    ) -> Result<history::Reply, Status> {
        self.reach(id)?;
        if let history::Request::Resume { text, request_id, asker, .. } = request {
            assert!(!asker.is_empty(), "in a group, a real gateway needs the member who has asked");
            let earlier =
                self.world.scripts.with(id, |it| it.notes.insert(request_id.clone(), text.clone()));
            // A real gateway replies before its model has begun.
            let answer: &str = match earlier {
                None => "waiting",
                Some(_) if text.contains("mute") => "failed",
                Some(_) => "sent",
            };
            return Ok(history::Reply { answer: answer.into(), ..Default::default() });
        }
        if let history::Request::TellOwner { text, request_id } = request {
            self.world.scripts.with(id, |it| it.to_owner.insert(request_id.clone(), text.clone()));
        }
        let conversation = serde_json::json!({
            "id": "c", "guest": "telegram:1", "guest_name": "=A", "waits_since_ms": 1_000,
        });
        let text = serde_json::json!(request).to_string();
        let messages = serde_json::json!([
            {"author": "owner", "at_ms": 1_000, "text": text, "undelivered": "waiting"}
        ]);
        let reply = serde_json::json!({
            "conversations": [conversation],
            "conversation": conversation,
            "messages": messages,
            "transcripts": [{"conversation": conversation, "messages": messages}],
            "total": 1,
            "erased": 1,
        });
        Ok(serde_json::from_value(reply).expect("the reply has the documented form"))
    }

    /// Only the tests of approvals give a bot a server for its tools.
    fn bot_of(&self, id: &AgentId) -> Option<fleet_proto::v1::Bot> {
        let bot: fleet_proto::v1::Bot = self.assigned(id)?.spec.as_ref()?.bot.clone()?;
        let confirms: bool = bot.tools.values().any(|it| !it.confirm.is_empty());
        (confirms || bot.channels.contains_key("web")).then_some(bot)
    }

    async fn note_tool_session(&self, id: &AgentId, mark: &str) -> bool {
        self.world.scripts.with(id, |it| !it.tool_sessions.insert(mark.into()))
    }

    fn probe_soon(&self, _: &AgentId) {}

    async fn test_bot(&self, id: &AgentId) -> Result<Vec<fleet_proto::v1::BotTestResult>, Status> {
        self.reach(id).map(|_| Vec::new())
    }
}
