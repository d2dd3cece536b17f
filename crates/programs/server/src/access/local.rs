//! Everything that the listeners need from the host of their own node.

use std::{net::SocketAddrV4, sync::Arc};

use fleet_definition::history::{Reply, Request};
use fleet_host::{Answers, Connection, CopyOutcome, Host, Running};
use fleet_ingress::{KeyHolder, Outbound};
use fleet_proto::{
    host::{Addressee, guest_protection::Kind},
    v1::{
        AdmitPersonRequest, Bot, BotTestResult, ConnectionStart, ExecRequest, ExecResponse,
        ExecStart, InvokeToolRequest, LinkChannelRequest, LinkChannelResponse, ListToolsRequest,
        Member, ResetConfigResponse, SendMessageRequest, SendMessageResponse, Tool, WaitingPerson,
    },
};
use fleet_types::{AgentId, HostPort};
use futures::FutureExt;
use tokio::sync::watch;
use tonic::{Status, Streaming};

/// A command that has started. It takes the caller's input, and returns its output.
pub type Command = Box<dyn FnOnce(Streaming<ExecRequest>) -> Answers<ExecResponse> + Send>;

/// The host of this node, which tests replace. Each method fails like its namesake of [`Host`].
#[tonic::async_trait]
pub trait LocalHost: Send + Sync {
    /// Returns the voters, according to the leader's last message.
    fn members(&self) -> watch::Receiver<Vec<Member>>;

    /// Returns the agent that has a key and a lease.
    fn holder_of(&self, key: &str) -> Option<KeyHolder>;

    /// Returns the user id and the key of an agent on this node.
    fn uid_and_key_of(&self, id: &AgentId) -> Option<(u32, String)>;

    /// Connects the agent that calls from `client` to one of its allowed hosts.
    async fn open_outbound(
        &self,
        client: SocketAddrV4,
        host: &HostPort,
    ) -> Result<Outbound, Status>;

    /// Refuses an old leader, and a call for another node or epoch.
    async fn check_leader(&self, addressee: Option<Addressee>) -> Result<(), Status>;

    /// Connects to a port of an agent.
    async fn connect(&self, id: &AgentId, start: &ConnectionStart) -> Result<Connection, Status>;

    /// Starts a command beside an agent.
    async fn exec(&self, id: &AgentId, start: &ExecStart) -> Result<Command, Status>;

    /// Sends a message to an agent, and streams the reply.
    async fn send_message(
        &self,
        id: &AgentId,
        message: SendMessageRequest,
    ) -> Result<Answers<SendMessageResponse>, Status>;

    /// Lists the tools of an agent.
    async fn list_tools(
        &self,
        id: &AgentId,
        request: ListToolsRequest,
    ) -> Result<Vec<Tool>, Status>;

    /// Calls a tool of an agent, and returns the result as JSON.
    async fn invoke_tool(&self, id: &AgentId, request: InvokeToolRequest)
    -> Result<String, Status>;

    /// Resets the keys that an agent has written into its configuration.
    async fn reset_config(
        &self,
        id: &AgentId,
        only_check: bool,
    ) -> Result<ResetConfigResponse, Status>;

    /// Links an account to a channel of an agent, and streams the codes to scan.
    async fn link_channel(
        &self,
        id: &AgentId,
        request: &LinkChannelRequest,
    ) -> Result<Answers<LinkChannelResponse>, Status>;

    /// Lists the persons who wait for admission to an agent.
    async fn list_waiting_persons(&self, id: &AgentId) -> Result<Vec<WaitingPerson>, Status>;

    /// Admits a waiting person.
    async fn admit_person(&self, id: &AgentId, request: &AdmitPersonRequest) -> Result<(), Status>;

    /// Reads or changes the stored conversations of an agent.
    async fn ask_history(&self, id: &AgentId, request: &Request) -> Result<Reply, Status>;

    /// Records an opt-out or the end of a link, which a bot reports.
    async fn record_protection(
        &self,
        _id: &AgentId,
        _kind: Kind,
        _guest: &str,
        _is_lifted: bool,
    ) -> Result<(), Status> {
        Err(Status::unimplemented("this host records no protections"))
    }

    /// Returns the settings of a bot.
    fn bot_of(&self, id: &AgentId) -> Option<Bot>;

    /// Begins a bot's call of a tool, for which a planned stop of the bot waits.
    fn begin_tool_call(&self, _id: &AgentId) -> Option<Box<dyn Send>> {
        None
    }

    /// Returns the list of tools in a bot's HOME.
    async fn last_tools(&self, _id: &AgentId) -> Option<Vec<u8>> {
        None
    }

    /// Stores a list of tools in a bot's HOME.
    async fn keep_tools(&self, _id: &AgentId, _list: Vec<u8>) {}

    /// Notes a session with a server of tools in a bot's HOME, and returns whether its
    /// conversation may have had one before.
    async fn note_tool_session(&self, id: &AgentId, mark: &str) -> bool;

    /// Brings an agent's next probe forward.
    fn probe_soon(&self, id: &AgentId);

    /// Runs the tests of a bot.
    async fn test_bot(&self, id: &AgentId) -> Result<Vec<BotTestResult>, Status>;
}

#[tonic::async_trait]
impl LocalHost for Host {
    fn members(&self) -> watch::Receiver<Vec<Member>> {
        Host::members(self)
    }

    async fn record_protection(
        &self,
        id: &AgentId,
        kind: Kind,
        guest: &str,
        is_lifted: bool,
    ) -> Result<(), Status> {
        Host::record_protection(self, id, kind, guest, is_lifted).await
    }

    async fn open_outbound(
        &self,
        client: SocketAddrV4,
        host: &HostPort,
    ) -> Result<Outbound, Status> {
        let opened = Host::open_outbound(self, client, host).await?;
        Ok(Outbound { stream: Box::new(opened.stream), revoked: opened.revoked })
    }

    fn uid_and_key_of(&self, id: &AgentId) -> Option<(u32, String)> {
        Host::uid_and_key_of(self, id)
    }

    fn holder_of(&self, key: &str) -> Option<KeyHolder> {
        let holder: fleet_host::KeyHolder = Host::holder_of(self, key)?;
        let host: Host = self.clone();
        let id: AgentId = holder.id.clone();
        let copied = async move {
            let outcome: CopyOutcome = host.copy_barrier(&id)?.pass().await;
            (outcome != CopyOutcome::Lost).then_some(outcome == CopyOutcome::Copied)
        };
        let call: fleet_host::ModelCall = self.begin_model_call(&holder.id);
        let host = self.clone();
        let id = holder.id.clone();
        Some(KeyHolder {
            book_usage: Arc::new(move |counts, price, is_cut| {
                host.note_use(&id);
                call.book(counts, price, is_cut);
            }),
            id: holder.id.clone(),
            copied: copied.boxed(),
            lease_ended: holder.lease_ended().boxed(),
        })
    }

    async fn check_leader(&self, addressee: Option<Addressee>) -> Result<(), Status> {
        Host::check_leader(self, addressee).await
    }

    async fn connect(&self, id: &AgentId, start: &ConnectionStart) -> Result<Connection, Status> {
        Host::connect(self, id, start).await
    }

    async fn exec(&self, id: &AgentId, start: &ExecStart) -> Result<Command, Status> {
        let running: Running = Host::exec(self, id, start).await?;
        Ok(Box::new(|input| running.carry(input)))
    }

    async fn send_message(
        &self,
        id: &AgentId,
        message: SendMessageRequest,
    ) -> Result<Answers<SendMessageResponse>, Status> {
        Host::send_message(self, id, message).await
    }

    async fn list_tools(
        &self,
        id: &AgentId,
        request: ListToolsRequest,
    ) -> Result<Vec<Tool>, Status> {
        Host::list_tools(self, id, request).await
    }

    async fn invoke_tool(
        &self,
        id: &AgentId,
        request: InvokeToolRequest,
    ) -> Result<String, Status> {
        Host::invoke_tool(self, id, request).await
    }

    async fn reset_config(
        &self,
        id: &AgentId,
        only_check: bool,
    ) -> Result<ResetConfigResponse, Status> {
        Host::reset_config(self, id, only_check).await
    }

    async fn link_channel(
        &self,
        id: &AgentId,
        request: &LinkChannelRequest,
    ) -> Result<Answers<LinkChannelResponse>, Status> {
        Host::link_channel(self, id, request).await
    }

    async fn list_waiting_persons(&self, id: &AgentId) -> Result<Vec<WaitingPerson>, Status> {
        Host::list_waiting_persons(self, id).await
    }

    async fn admit_person(&self, id: &AgentId, request: &AdmitPersonRequest) -> Result<(), Status> {
        Host::admit_person(self, id, request).await
    }

    async fn ask_history(&self, id: &AgentId, request: &Request) -> Result<Reply, Status> {
        Host::ask_history(self, id, request).await
    }

    fn bot_of(&self, id: &AgentId) -> Option<Bot> {
        Host::bot_of(self, id)
    }

    fn begin_tool_call(&self, id: &AgentId) -> Option<Box<dyn Send>> {
        Host::begin_tool_call(self, id)
    }

    async fn last_tools(&self, id: &AgentId) -> Option<Vec<u8>> {
        Host::last_tools(self, id).await
    }

    async fn keep_tools(&self, id: &AgentId, list: Vec<u8>) {
        Host::keep_tools(self, id, list).await;
    }

    async fn note_tool_session(&self, id: &AgentId, mark: &str) -> bool {
        Host::note_tool_session(self, id, mark).await
    }

    fn probe_soon(&self, id: &AgentId) {
        Host::probe_soon(self, id);
    }

    async fn test_bot(&self, id: &AgentId) -> Result<Vec<BotTestResult>, Status> {
        Host::test_bot(self, id).await
    }
}
