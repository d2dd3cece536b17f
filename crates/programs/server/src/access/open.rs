//! Serves the HTTP listeners of this daemon: opens connections to agents, and asks the host.

use std::{collections::BTreeMap, io, net::SocketAddrV4};

use fleet_control::auth::gate::ROUTE_HEADER;
use fleet_definition::history::Request as Order;
use fleet_host::{bot_tests, test_guests};
use fleet_ingress::{Backend, BookUsage, Connection, KeyHolder, Outbound};
use fleet_proto::{
    host::{
        Addressee, HoldCallResponse, TellOutcomeRequest, TellOutcomeResponse,
        guest_protection::Kind, tell_outcome_response::Answer,
    },
    resource,
    storage::StoredCall,
    v1::{
        Bot, ConnectionStart, Member, OpenConnectionRequest, OpenConnectionResponse,
        SearchKnowledgeResponse, SendMessageRequest, access_service_client::AccessServiceClient,
        open_connection_request, open_connection_response, send_message_response,
    },
};
use fleet_types::{AgentId, HostPort};
use futures::{FutureExt, Stream, StreamExt, future::ready, stream};
use tokio::{
    io::{AsyncRead, duplex, join},
    sync::watch,
};
use tokio_util::{
    bytes::Bytes,
    io::{ReaderStream, StreamReader},
};
use tonic::{
    Status,
    metadata::{MetadataMap, MetadataValue},
    transport::Channel,
};

use super::{Agents, Answering, forwarded, repeatable};

/// Most bytes in one message between two nodes.
const PART_BYTES: usize = 64 * 1024;

impl Agents {
    async fn open_path(
        &self,
        id: &AgentId,
        path: &str,
        wishes: ConnectionStart,
    ) -> Result<Box<dyn Connection>, Status> {
        let name = resource::agent(id);
        let public_path = path.to_owned();
        let start = &ConnectionStart { name, public_path, ..wishes };
        let open = |id: AgentId, answering| {
            let opened = async move {
                let Answering::There(client, _) = answering else {
                    let connection = self.host.connect(&id, start).await?;
                    let connection: Box<dyn Connection> = Box::new(connection.into_stream());
                    return Ok(connection);
                };
                carried(*client, start.clone(), false).await.map(|(connection, _)| connection)
            };
            opened.boxed()
        };
        self.reach(&start.name, &MetadataMap::new(), open).await
    }
}

#[tonic::async_trait]
impl Backend for Agents {
    async fn open_public(&self, id: &AgentId, path: &str) -> Result<Box<dyn Connection>, Status> {
        self.open_path(id, path, ConnectionStart::default()).await
    }

    async fn open_web_chat(
        &self,
        id: &AgentId,
        path: &str,
        only_if_running: bool,
    ) -> Result<Box<dyn Connection>, Status> {
        let wishes =
            ConnectionStart { needs_web_chat: true, only_if_running, ..Default::default() };
        self.open_path(id, path, wishes).await
    }

    /// A worker connects through a voter, because only a voter can tell whether the worker has an
    /// agent with such a route.
    async fn open_route(&self, id: &AgentId) -> Result<(Box<dyn Connection>, u32), Status> {
        let name = resource::agent(id);
        let start = &ConnectionStart {
            name,
            // A server of models listens while it loads its model, and answers with errors.
            refuse_starting: true,
            carries_one_request: true,
            ..ConnectionStart::default()
        };
        let open = |id: AgentId, answering| {
            let opened = async move {
                let Answering::There(client, _) = answering else {
                    let connection = self.host.connect(&id, start).await?;
                    let port: u32 = connection.port();
                    let connection: Box<dyn Connection> = Box::new(connection.into_stream());
                    return Ok((connection, port));
                };
                match self.routes.voter_link()? {
                    Some(voter) => {
                        carried(AccessServiceClient::new(voter), start.clone(), true).await
                    }
                    None => carried(*client, start.clone(), false).await,
                }
            };
            opened.boxed()
        };
        self.reach(&start.name, &MetadataMap::new(), open).await
    }

    async fn open_outbound(
        &self,
        client: SocketAddrV4,
        host: &HostPort,
    ) -> Result<Outbound, Status> {
        self.host.open_outbound(client, host).await
    }

    async fn send_trial_message(&self, id: &AgentId, text: &str) -> Result<String, Status> {
        let message = SendMessageRequest {
            name: resource::agent(id),
            text: text.into(),
            session: "fleet-cluster-test".into(),
            request_id: super::request_id(String::new())?,
            ..SendMessageRequest::default()
        };
        let mut parts = self.host.send_message(id, message).await?;
        while let Some(response) = parts.next().await {
            if let Some(send_message_response::Part::Reply(reply)) = response?.part {
                return Ok(reply);
            }
        }
        Err(Status::unavailable("the agent has ended before its reply"))
    }

    fn bot_of(&self, id: &AgentId) -> Option<Bot> {
        self.host.bot_of(id)
    }

    async fn last_tools(&self, id: &AgentId) -> Option<Vec<u8>> {
        self.host.last_tools(id).await
    }

    async fn keep_tools(&self, id: &AgentId, list: Vec<u8>) {
        self.host.keep_tools(id, list).await;
    }

    async fn note_tool_session(&self, id: &AgentId, mark: &str) -> bool {
        self.host.note_tool_session(id, mark).await
    }

    fn begin_tool_call(&self, id: &AgentId) -> Option<Box<dyn Send>> {
        self.host.begin_tool_call(id)
    }

    async fn hold_call(&self, id: &AgentId, call: StoredCall) -> Result<HoldCallResponse, Status> {
        self.store_call(id, call).await
    }

    async fn tell_owner(
        &self,
        id: &AgentId,
        text: String,
        request_id: String,
    ) -> Result<(), Status> {
        self.host.ask_history(id, &Order::TellOwner { text, request_id }).await.map(drop)
    }

    async fn resume(
        &self,
        id: &AgentId,
        note: TellOutcomeRequest,
    ) -> Result<TellOutcomeResponse, Status> {
        let TellOutcomeRequest { conversation, guest, text, request_id, .. } = note;
        let order = Order::Resume { conversation, asker: guest, text, request_id };
        let answer: Answer = match self.host.ask_history(id, &order).await?.answer.as_str() {
            "waiting" => Answer::Waiting,
            "sent" => Answer::Sent,
            "failed" => Answer::Failed,
            _ => Answer::Unspecified,
        };
        Ok(TellOutcomeResponse { answer: answer.into() })
    }

    async fn record_protection(
        &self,
        id: &AgentId,
        kind: Kind,
        guest: &str,
        is_lifted: bool,
    ) -> Result<(), Status> {
        self.host.record_protection(id, kind, guest, is_lifted).await
    }

    fn note_test_call(&self, conversation: &str, tool: &str) -> bool {
        bot_tests::note_call(conversation, tool)
    }

    fn note_test_success(&self, conversation: &str, tool: &str) {
        bot_tests::note_success(conversation, tool);
    }

    fn test_guest(&self, conversation: &str) -> Option<String> {
        test_guests::find(conversation)
    }

    fn running_tests(&self) -> BTreeMap<String, String> {
        bot_tests::running()
    }

    fn probe_soon(&self, id: &AgentId) {
        self.host.probe_soon(id);
    }

    async fn search_knowledge(
        &self,
        id: &AgentId,
        query: &str,
        book_usage: &BookUsage,
    ) -> Result<SearchKnowledgeResponse, Status> {
        self.search_here(id, query, book_usage).await
    }

    async fn lacking_vectors(&self, id: &AgentId) -> Result<String, Status> {
        self.check_search(id).await
    }

    async fn pass_tests(&self, id: &AgentId) -> Result<(), Status> {
        if self.host.bot_of(id).is_none_or(|it| it.tests.is_empty()) {
            return Ok(());
        }
        bot_tests::verdict(&self.host.test_bot(id).await?).map_err(Status::aborted)
    }

    fn uid_and_key_of(&self, id: &AgentId) -> Option<(u32, String)> {
        self.host.uid_and_key_of(id)
    }

    fn holder_of(&self, key: &str) -> Option<KeyHolder> {
        self.host.holder_of(key)
    }

    fn members(&self) -> watch::Receiver<Vec<Member>> {
        self.host.members()
    }

    async fn check_leader(&self, addressee: Option<Addressee>) -> Result<(), Status> {
        self.host.check_leader(addressee).await
    }
}

/// Opens a connection to an agent through the agent's node, or through a voter. Returns the
/// agent's port, too.
async fn carried(
    mut node: AccessServiceClient<Channel>,
    start: ConnectionStart,
    is_through_voter: bool,
) -> Result<(Box<dyn Connection>, u32), Status> {
    let (near, from_near) = duplex(PART_BYTES);
    let start = stream::iter([open_connection_request::Part::Start(start)]);
    let data = ReaderStream::with_capacity(from_near, PART_BYTES);
    let data = data.take_while(|data| ready(data.is_ok())).filter_map(|data| ready(data.ok()));
    let data = data.map(open_connection_request::Part::Data);
    let requests = start.chain(data).map(|part| OpenConnectionRequest { part: Some(part) });
    let mut requests = forwarded(requests);
    if is_through_voter {
        requests.metadata_mut().insert(ROUTE_HEADER, MetadataValue::from_static("1"));
    }
    let mut answers = node.open_connection(requests).await.map_err(repeatable)?.into_inner();
    let first = answers.message().await.map_err(repeatable)?.and_then(|it| it.part);
    let Some(open_connection_response::Part::Opened(opened)) = first else {
        return Err(Status::unavailable("the agent's node has not confirmed the connection"));
    };
    Ok((Box::new(join(reader_of(answers), near)), opened.port))
}

/// Returns the agent's bytes. A broken stream is an error, because an answer without a stated
/// length would otherwise pass for complete.
fn reader_of(
    answers: impl Stream<Item = Result<OpenConnectionResponse, Status>> + Send + Unpin,
) -> impl AsyncRead + Send + Unpin {
    StreamReader::new(answers.map(|answer| match answer {
        Ok(OpenConnectionResponse { part: Some(open_connection_response::Part::Data(data)) }) => {
            Ok(data)
        }
        Ok(_) => Ok(Bytes::new()),
        Err(status) => Err(io::Error::other(status.message().to_owned())),
    }))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_broken_stream_between_nodes_is_no_end_of_the_answer() {
        let part = Some(open_connection_response::Part::Data("half".into()));
        for end in [None, Some(Err(Status::unavailable("the node is lost")))] {
            let is_whole: bool = end.is_none();
            let answers = [Ok(OpenConnectionResponse { part: part.clone() })].into_iter();
            let mut bytes: Vec<u8> = Vec::new();
            let read = reader_of(stream::iter(answers.chain(end))).read_to_end(&mut bytes).await;
            assert_eq!((read.is_ok(), &bytes[..]), (is_whole, &b"half"[..]));
        }
    }
}
