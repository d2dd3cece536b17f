//! Everything that the HTTP listeners need from their node.

use std::{collections::BTreeMap, net::SocketAddrV4, sync::Arc};

use fleet_core::model::{Price, TokenCounts};
use fleet_proto::{
    host::{
        Addressee, HoldCallResponse, TellOutcomeRequest, TellOutcomeResponse,
        guest_protection::Kind,
    },
    storage::StoredCall,
    v1::{Bot, Member, SearchKnowledgeResponse},
};
use fleet_types::{AgentId, HostPort};
use futures::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
};
use tonic::Status;

/// A connection to an agent.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Books a call to a model, with the price of the model, on the turn that has caused the call.
///
/// The last argument says whether a streamed answer has ended at the limit of output tokens.
pub type BookUsage = Arc<dyn Fn(TokenCounts, Option<Price>, Option<bool>) + Send + Sync>;

/// An agent of this node that has shown its key.
pub struct KeyHolder {
    /// Name of the agent.
    pub id: AgentId,
    /// Completes when the agent's lease has ended. The agent stays awake while this future exists.
    pub lease_ended: BoxFuture<'static, ()>,
    /// Waits for a copy of the agent's HOME once it is polled. Returns whether a keeper has the
    /// copy; none if the node has lost the agent.
    pub copied: BoxFuture<'static, Option<bool>>,
    /// The turn waits a moment for its usage while this function exists.
    pub book_usage: BookUsage,
}

/// A connection of an agent to one of its allowed hosts.
pub struct Outbound {
    /// The connection.
    pub stream: Box<dyn Connection>,
    /// Completes when the agent's lease or list no longer allows the connection.
    pub revoked: BoxFuture<'static, ()>,
}

/// The node behind the listeners.
#[tonic::async_trait]
pub trait Backend: Send + Sync {
    /// Connects to the port of an agent that answers requests from outside the cluster for `path`.
    ///
    /// # Errors
    /// If there is no such agent, if `path` is not public, or if the agent cannot be
    /// reached now. No byte has reached the agent then.
    async fn open_public(&self, id: &AgentId, path: &str) -> Result<Box<dyn Connection>, Status>;

    /// Connects to the web chat of a bot. With `only_if_running`, the bot may rest regardless.
    ///
    /// # Errors
    /// Like [`Self::open_public`], and for each agent without the channel `web`.
    async fn open_web_chat(
        &self,
        id: &AgentId,
        path: &str,
        only_if_running: bool,
    ) -> Result<Box<dyn Connection>, Status>;

    /// Connects to the first port of the agent behind a model route, and returns that port, too.
    ///
    /// # Errors
    /// If there is no such agent, or if the agent cannot be reached now.
    async fn open_route(&self, id: &AgentId) -> Result<(Box<dyn Connection>, u32), Status>;

    /// Connects the agent that calls from `client` to one of its allowed hosts.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` unless the host is allowed, `RESOURCE_EXHAUSTED` at a limit of
    /// connections, and `UNAVAILABLE` if the host cannot be reached.
    async fn open_outbound(
        &self,
        client: SocketAddrV4,
        host: &HostPort,
    ) -> Result<Outbound, Status>;

    /// Sends a text to an agent of this node, in a conversation that no guest sees.
    ///
    /// # Errors
    /// If the agent gives no reply.
    async fn send_trial_message(&self, id: &AgentId, text: &str) -> Result<String, Status>;

    /// Returns the user id and the key of an agent on this node. Both stay when the agent moves.
    fn uid_and_key_of(&self, _id: &AgentId) -> Option<(u32, String)> {
        None
    }

    /// Returns the settings of a bot on this node.
    fn bot_of(&self, id: &AgentId) -> Option<Bot>;

    /// Returns the list that [`Self::keep_tools`] has stored for a bot, also on a former node.
    async fn last_tools(&self, id: &AgentId) -> Option<Vec<u8>>;

    /// Stores a bot's list of tools in its HOME.
    async fn keep_tools(&self, id: &AgentId, list: Vec<u8>);

    /// Notes in a bot's HOME that the conversation with this `mark` has a session with a server of
    /// tools. Returns whether the conversation may have had one before, also on a former node.
    async fn note_tool_session(&self, _id: &AgentId, _mark: &str) -> bool {
        false
    }

    /// Begins a bot's call of a tool. A planned stop of the bot waits while the result exists.
    fn begin_tool_call(&self, _id: &AgentId) -> Option<Box<dyn Send>> {
        None
    }

    /// Stores a bot's call of a tool as a task that waits for an approval.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` at a limit of open requests. After other errors, the task may exist.
    async fn hold_call(&self, id: &AgentId, call: StoredCall) -> Result<HoldCallResponse, Status>;

    /// Lets a bot of this node send a text to its owner's chats, once for each `request_id`.
    ///
    /// # Errors
    /// If the bot does not take the text.
    async fn tell_owner(
        &self,
        id: &AgentId,
        text: String,
        request_id: String,
    ) -> Result<(), Status>;

    /// Lets a bot of this node take a turn that begins with a note.
    ///
    /// # Errors
    /// If the bot cannot write in the conversation, now or at all.
    async fn resume(
        &self,
        id: &AgentId,
        note: TellOutcomeRequest,
    ) -> Result<TellOutcomeResponse, Status>;

    /// Records an opt-out or the end of a link, so that no older HOME of a bot undoes it.
    ///
    /// # Errors
    /// If the log may lack the change. The bot then repeats its report.
    async fn record_protection(
        &self,
        id: &AgentId,
        kind: Kind,
        guest: &str,
        is_lifted: bool,
    ) -> Result<(), Status>;

    /// Returns whether a conversation is a test, and then records the call of a tool.
    fn note_test_call(&self, conversation: &str, tool: &str) -> bool;

    /// Records that a tool has given a test a result that is no error.
    fn note_test_success(&self, conversation: &str, tool: &str);

    /// Returns the guest as whom an operator or a test speaks in a conversation; none for others.
    fn test_guest(&self, _conversation: &str) -> Option<String> {
        None
    }

    /// Returns the test that each bot is answering, like "test 1 of 2", by `fleet/agent`.
    fn running_tests(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// Lets the node read soon which guests of a bot wait.
    fn probe_soon(&self, id: &AgentId);

    /// Searches the files of a bot on this node.
    ///
    /// # Errors
    /// If the search does not end.
    async fn search_knowledge(
        &self,
        id: &AgentId,
        query: &str,
        book_usage: &BookUsage,
    ) -> Result<SearchKnowledgeResponse, Status>;

    /// Describes the passages of a bot that lack a vector of its model; empty if there are none.
    ///
    /// # Errors
    /// If the bot's files cannot be read now.
    async fn lacking_vectors(&self, id: &AgentId) -> Result<String, Status>;

    /// Runs the tests of a bot on this node, if it has any.
    ///
    /// # Errors
    /// `ABORTED` describes a failed test.
    async fn pass_tests(&self, id: &AgentId) -> Result<(), Status>;

    /// Returns the agent of this node that has a key; none if there is no such agent, or if the
    /// agent has no lease.
    fn holder_of(&self, key: &str) -> Option<KeyHolder>;

    /// Returns the voters, according to the leader's last message.
    fn members(&self) -> watch::Receiver<Vec<Member>>;

    /// Checks that a call comes from the current leader, and is meant for this node and epoch.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the caller is rejected.
    async fn check_leader(&self, addressee: Option<Addressee>) -> Result<(), Status>;
}
