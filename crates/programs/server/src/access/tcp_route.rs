//! Finds the server for each client of a TCP route, and waits while the server is absent.

use std::time::Duration;

use fleet_control::auth::gate::ROUTE_HEADER;
use fleet_host::{TcpClient, TcpLink};
use fleet_ingress::models::TcpProblems;
use fleet_proto::{
    convert::models::tcp_server,
    resource,
    v1::{
        ConnectionStart, ModelRoute, OpenConnectionRequest, TcpRouting,
        access_service_client::AccessServiceClient, open_connection_request,
        open_connection_response::Part,
    },
};
use fleet_runtime::Backoff;
use fleet_types::{AgentId, limits::TCP_ROUTE_WAIT_SECONDS_MAX};
use futures::{FutureExt, StreamExt, stream};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status,
    metadata::{MetadataMap, MetadataValue},
};

use super::{Agents, Answering, forwarded, repeatable};

/// Pause after a failed attempt to connect. The pause doubles up to the second value.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_millis(400);
/// Time within which the server also gets the bytes of a client that sends and closes.
const AT_ONCE: Duration = Duration::from_millis(500);

impl Agents {
    /// A worker connects through a voter, because only a voter can tell whether the worker has an
    /// agent with such a route.
    async fn link_at(
        &self,
        id: AgentId,
        answering: Answering,
        start: &ConnectionStart,
    ) -> Result<TcpLink, Status> {
        let (requests, parts) = mpsc::channel(1);
        let parts = ReceiverStream::new(parts);
        let Answering::There(mut node, place) = answering else {
            return Ok((requests, self.host.connect(&id, start).await?.carry_tcp_route(parts)));
        };
        let first = stream::iter([open_connection_request::Part::Start(start.clone())]);
        let all = first.chain(parts.map(open_connection_request::Part::Data));
        let mut call = forwarded(all.map(|part| OpenConnectionRequest { part: Some(part) }));
        if let Some(voter) = self.routes.voter_link()? {
            *node = AccessServiceClient::new(voter);
            call.metadata_mut().insert(ROUTE_HEADER, MetadataValue::from_static("1"));
        }
        let mut answers = node.open_connection(call).await.map_err(repeatable)?.into_inner();
        // The first answer only says that the connection is open.
        answers
            .message()
            .await
            .map_err(repeatable)?
            .ok_or_else(|| Status::internal("the agent's node has opened no connection"))?;
        let answers = self.relay_reply(id, place, answers).map(|answer| match answer?.part {
            Some(Part::Data(data)) => Ok(data),
            _ => Err(Status::internal("the agent's node has sent no data")),
        });
        Ok((requests, answers.boxed()))
    }

    async fn link(&self, client: &TcpClient) -> Result<TcpLink, Status> {
        let route: &ModelRoute = client.route();
        if let Some(server) = tcp_server(&route.url) {
            return client.connect_outside(&server).await;
        }
        let no_agent = |_| Status::internal("the route names no server");
        let start = &ConnectionStart {
            name: resource::agent(&route.target_agent.parse().map_err(no_agent)?),
            // A database listens while it replays its log, and answers with errors.
            refuse_starting: true,
            tcp_route: Some(TcpRouting { wait_for_copy: route.wait_for_copy.unwrap_or(true) }),
            ..ConnectionStart::default()
        };
        let open = |id: AgentId, answering| self.link_at(id, answering, start).boxed();
        self.reach(&start.name, &MetadataMap::new(), open).await
    }

    /// Returns none if the client has given up, and otherwise a link or the failure in words.
    async fn await_link(&self, client: &TcpClient) -> Option<Result<TcpLink, String>> {
        let mut latest: String = "no answer".into();
        let trying = async {
            let began: Instant = Instant::now();
            let mut backoff: Backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            loop {
                let linked: Result<TcpLink, Status> = self.link(client).await;
                let is_at_once: bool = linked.is_ok() && began.elapsed() < AT_ONCE;
                // The request of a client that has given up could undo the client's later writes.
                if !is_at_once && !client.is_waiting() {
                    return None;
                }
                match linked {
                    Ok(link) => return Some(link),
                    Err(refusal) => latest = refusal.message().into(),
                }
                sleep(backoff.next_pause()).await;
            }
        };
        let seconds: u64 = TCP_ROUTE_WAIT_SECONDS_MAX;
        let linked = timeout(Duration::from_secs(seconds), trying).await;
        linked.map_err(|_| format!("a connection has waited for {seconds} s: {latest}")).transpose()
    }

    /// Serves one connection of a TCP route.
    pub(crate) async fn serve_tcp_client(&self, client: TcpClient, problems: &TcpProblems) {
        let linked: Option<Result<TcpLink, String>> = match client.reached_limit() {
            Some(limit) => Some(Err(limit.into())),
            None => tokio::select! {
                linked = Box::pin(self.await_link(&client)) => linked,
                () = client.revoked() => None,
            },
        };
        let Some(linked) = linked else { return };
        problems.note(client.route_name(), client.route(), linked.as_ref().err().cloned());
        if let Ok(link) = linked {
            client.carry(link).await;
        }
    }
}
