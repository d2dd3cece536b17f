//! Logs in at agents and calls their tools, as their runtimes define.

use std::sync::Arc;

use fleet_definition::{
    conversation::{Conversation, Exchange},
    masking::{Masks, quote},
    template::Variables,
};
use fleet_proto::{
    error::invalid_field,
    host::Assignment,
    v1::{InvokeToolRequest, ListToolsRequest, Tool},
};
use fleet_types::AgentId;
use serde_json::Value;
use tonic::{Code, Status};

use super::{CopyBarrier, Target, message::MESSAGE_SECONDS_MAX, refused};
use crate::{
    agent::exchange::{LoggedIn, Unanswered},
    homes::demands::Outcome,
    host::Host,
    node::{calls::CallKind, rest::Visit},
};

/// Longest list of arguments that a caller may send, in bytes.
const ARGUMENTS_BYTES_MAX: usize = 256 * 1024;
/// Longest name of a conversation, of an inner agent or of a tool, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Checks a name that the agent will interpret.
pub(super) fn check_name(field: &str, name: &str) -> Result<(), Status> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_:.@+/".contains(c);
    if name.len() <= NAME_BYTES_MAX && name.chars().all(is_allowed) {
        return Ok(());
    }
    let why = format!(
        "{name:?} is no name: use at most {NAME_BYTES_MAX} letters, digits and characters of -_:.@+/"
    );
    Err(invalid_field("INVALID_NAME", field, name, why))
}

pub(super) fn check_size(field: &str, text: &str, bytes_max: usize) -> Result<(), Status> {
    if text.len() <= bytes_max {
        return Ok(());
    }
    let why = format!("{} bytes are too many; {bytes_max} are allowed", text.len());
    Err(invalid_field("TOO_LONG", field, text, why))
}

/// The exchanges that a runtime can define.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Message,
    ListTools,
    InvokeTool,
}

impl Kind {
    fn of(self, conversation: &Conversation) -> Option<&Exchange> {
        match self {
            Self::Message => conversation.message.as_ref(),
            Self::ListTools => conversation.list_tools.as_ref(),
            Self::InvokeTool => conversation.invoke_tool.as_ref(),
        }
    }

    /// Says what a runtime without this exchange lacks.
    fn lacking(self) -> &'static str {
        match self {
            Self::Message => "takes no messages",
            Self::ListTools | Self::InvokeTool => "offers no tools",
        }
    }
}

/// An exchange that is ready to begin.
pub(super) struct Ready {
    pub(super) logged_in: LoggedIn,
    pub(super) ending: Ending,
}

/// The step between the answer of an agent and its caller.
pub(super) struct Ending {
    id: AgentId,
    assignment: Arc<Assignment>,
    /// True if the agent acts only once on one request id.
    is_repeatable: bool,
    /// None if the exchange changes no file.
    barrier: Option<CopyBarrier>,
    _visit: Option<Visit>,
}

impl Ready {
    /// Sends the request, and returns the values of the reply.
    async fn run(self) -> Result<Vec<Value>, Status> {
        self.ending.secure(self.logged_in.run(|_| async {}).await).await
    }
}

impl Ending {
    /// Returns the masks for the secrets of the agent.
    pub(super) fn masks(&self) -> Masks {
        Masks::for_answers(&self.assignment)
    }

    /// Waits until a copy of HOME has the files behind a reply, or explains the missing reply.
    pub(super) async fn secure(
        self,
        mut reply: Result<Vec<Value>, Unanswered>,
    ) -> Result<Vec<Value>, Status> {
        let id = &self.id;
        if let Some(barrier) = self.barrier.filter(|_| reply.is_ok())
            && barrier.pass().await == Outcome::Lost
        {
            reply = Err(Unanswered::Lost("its node lost its lease or its disk".into()));
        }
        let repeat: &str =
            if self.is_repeatable { "asks for the same reply again" } else { "starts a new turn" };
        reply.map_err(|unanswered| match unanswered.masked(&self.assignment) {
            Unanswered::Lost(why) => {
                let why = format!(
                    "ended the conversation before its reply was complete ({why}); the same request \
                     id {repeat}"
                );
                refused(Code::Aborted, "REPLY_LOST", id, &why)
            }
            Unanswered::NotNow(why) => {
                let why = format!("takes no request for now: {why}");
                refused(Code::Unavailable, "AGENT_NOT_NOW", id, &why)
            }
            Unanswered::Refused(why) => {
                refused(Code::FailedPrecondition, "AGENT_REFUSED", id, &format!("refused: {why}"))
            }
        })
    }
}

impl Host {
    /// Logs in at an agent, and prepares the exchange `kind`. `add` adds the request's variables.
    pub(super) async fn converse(
        &self,
        target: Target,
        kind: Kind,
        add: impl FnOnce(Variables) -> Variables,
    ) -> Result<Ready, Status> {
        let id = target.id.clone();
        let (definition, variables) = self.definition(&target)?;
        let conversation = definition.conversation.as_ref();
        let chosen = conversation.and_then(|it| Some((it, kind.of(it)?)));
        let Some((conversation, exchange)) = chosen else {
            let why = format!(
                "has the runtime {}, which {}; connect to its ports instead",
                definition.name,
                kind.lacking()
            );
            return Err(refused(Code::FailedPrecondition, "NOT_SUPPORTED", &id, &why));
        };
        // The request leaves an empty value out, so that a gateway keeps the limit of its
        // configuration.
        let seconds_max =
            if definition.turn.is_some() { MESSAGE_SECONDS_MAX.into() } else { "".into() };
        let variables = variables.with_json("seconds_max", seconds_max);
        let logged_in = LoggedIn::new(conversation, exchange, &add(variables)).await;
        let logged_in =
            logged_in.map_err(|why| self.away(&id, &quote(&why, &target.assignment)))?;
        let barrier: Option<CopyBarrier> = (!matches!(kind, Kind::ListTools))
            .then(|| CopyBarrier::new(self, &id, &target.assignment));
        let is_repeatable: bool = conversation.is_repeatable();
        let assignment: Arc<Assignment> = Arc::clone(&target.assignment);
        let ending: Ending =
            Ending { id, assignment, is_repeatable, barrier, _visit: target.visit };
        Ok(Ready { logged_in, ending })
    }

    /// Lists the tools of an agent on this node.
    ///
    /// # Errors
    /// If the agent does not run here, or offers no tools.
    pub async fn list_tools(
        &self,
        id: &AgentId,
        request: ListToolsRequest,
    ) -> Result<Vec<Tool>, Status> {
        check_name("to", &request.to)?;
        let add = |variables: Variables| variables.with("to", request.to);
        let ready = self.converse(self.reach(id).await?, Kind::ListTools, add).await?;
        let found = ready.run().await?;
        let text = |tool: &Value, names: [&str; 2]| {
            let value = names.into_iter().find_map(|name| tool.get(name)?.as_str());
            value.unwrap_or_default().to_owned()
        };
        let tool = |tool: &Value| Tool {
            name: text(tool, ["id", "name"]),
            description: text(tool, ["description", "label"]),
        };
        let mut tools: Vec<Tool> = found.iter().map(tool).collect();
        tools.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(tools)
    }

    /// Calls a tool of an agent on this node, and returns the result as JSON.
    ///
    /// # Errors
    /// If the agent does not run here, offers no tools, or refuses the call.
    pub async fn invoke_tool(
        &self,
        id: &AgentId,
        request: InvokeToolRequest,
    ) -> Result<String, Status> {
        let InvokeToolRequest { name: _, tool, arguments_json, session, to, request_id } = request;
        if tool.is_empty() {
            return Err(invalid_field(
                "INVALID_NAME",
                "tool",
                "",
                "the name of the tool is missing",
            ));
        }
        check_name("tool", &tool)?;
        check_name("session", &session)?;
        check_name("to", &to)?;
        check_size("arguments_json", &arguments_json, ARGUMENTS_BYTES_MAX)?;
        let arguments = if arguments_json.is_empty() { "{}" } else { &arguments_json };
        let arguments = serde_json::from_str::<Value>(arguments);
        let arguments = arguments.map_err(|error| error.to_string()).and_then(|arguments| {
            let is_object = arguments.is_object();
            is_object.then_some(arguments).ok_or_else(|| "this is no JSON object".to_owned())
        });
        let arguments = arguments.map_err(|why| {
            invalid_field("INVALID_ARGUMENTS", "arguments_json", &arguments_json, why)
        })?;
        let add = |variables: Variables| {
            let variables = variables.with("tool", tool).with_json("arguments", arguments);
            variables.with_session(&session).with("to", to).with("request", request_id)
        };
        let target: Target = self.reach(id).await?;
        let _call = target.calls().admit(CallKind::Request).ok_or_else(|| self.ending(id))?;
        let ready = self.converse(target, Kind::InvokeTool, add).await?;
        let found = ready.run().await?;
        Ok(found.first().map_or_else(|| "null".into(), ToString::to_string))
    }
}
