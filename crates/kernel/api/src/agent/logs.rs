//! Forwards the log of an agent from the host that runs the agent.

use std::{pin::Pin, time::Duration};

use fleet_client::connect_node;
use fleet_control::auth::caller::Caller;
use fleet_core::{NodeAddress, State};
use fleet_proto::{
    convert::host::agent_key,
    error::{invalid_field, status},
    host::{TailLogsRequest, TailLogsResponse, log_service_client::LogServiceClient},
    resource,
    v1::{TailAgentLogsRequest, TailAgentLogsResponse},
};
use fleet_types::{AgentId, NodeId};
use futures::{Stream, StreamExt};
use tokio::sync::broadcast::error::RecvError;
use tonic::{Code, Response, Status, Streaming};

use crate::Api;

/// The parts of a log, as they are written.
pub(super) type Logs = Pin<Box<dyn Stream<Item = Result<TailAgentLogsResponse, Status>> + Send>>;

/// Time for which the log of an agent is still followed after the agent has left the node. It is
/// twice the interval at which the host checks the log.
const LOG_GRACE: Duration = Duration::from_millis(500);

/// Returns the refusal of a log that its node has not masked.
pub fn unmasked(node: &str, why: &str) -> Status {
    let why: String = format!(
        "the log may show secrets, because node {node} {why}, or let a deployer read the log with \
         the command line"
    );
    status(Code::FailedPrecondition, "LOG_HIDDEN", why, &[("node", node)])
}

/// Returns once an agent is no longer placed on `node`.
async fn has_left(raft: fleet_raft::Node, id: AgentId, node: NodeId) {
    let mut changes = raft.changes();
    let is_there = |state: &State| {
        let placement = state.agent(&id).and_then(|agent| agent.placement.as_ref());
        placement.is_some_and(|placement| placement.node == node)
    };
    while raft.read(is_there) && !matches!(changes.recv().await, Err(RecvError::Closed)) {}
}

impl Api {
    /// Asks a node for a log.
    async fn open_log(
        &self,
        node: NodeId,
        address: &NodeAddress,
        request: TailLogsRequest,
    ) -> Result<Response<Streaming<TailLogsResponse>>, Status> {
        let channel = connect_node(&self.identity, node, &address.api)?;
        LogServiceClient::new(channel).tail_logs(request).await
    }

    /// Returns the last lines of an agent's log, and all further lines if the request asks for
    /// them.
    pub(super) async fn tail(
        &self,
        caller: &Caller,
        request: TailAgentLogsRequest,
    ) -> Result<Logs, Status> {
        let id = resource::parse_agent("name", &request.name)?;
        if request.mask_secrets && request.follow {
            let why: &str = "a quote has an end: leave out follow, or use `restricted`";
            return Err(invalid_field("FILTER_INVALID", "mask_secrets", "true", why));
        }
        let host = self
            .store
            .read(|state| {
                let agent = state.agent(&id)?;
                let node = state.nodes().get(&agent.placement.as_ref()?.node)?;
                Some((node.id, node.name.clone(), node.address.clone()))
            })
            .await?;
        let Some((node, name, address)) = host else {
            self.agent(id.clone()).await?;
            let message = format!("agent {id} has no placement, so no host has its log");
            let subject = id.to_string();
            let about = [("subject", subject.as_str())];
            return Err(status(Code::FailedPrecondition, "AGENT_NOT_PLACED", message, &about));
        };
        let is_restricted: bool = request.restricted || !caller.sees_values();
        let TailAgentLogsRequest { lines, follow, since_time, mask_secrets, .. } = request;
        let since_s = since_time.map_or(0, |time| u64::try_from(time.seconds).unwrap_or(0));
        let since_ms = since_s.saturating_mul(1_000);
        let asked = TailLogsRequest {
            agent: Some(agent_key(&id)),
            lines,
            follow,
            since_ms,
            mask_secrets,
            is_restricted,
        };
        let log =
            self.open_log(node, &address, asked).await.map_err(|error| match error.code() {
                Code::Unavailable => {
                    let (at, why) = (&address.api, fleet_client::cause(&error));
                    let message =
                        format!("node {name}, which has the log, does not answer at {at} ({why})");
                    let about = [("node", name.as_str())];
                    status(Code::Unavailable, "NODE_UNREACHABLE", message, &about)
                }
                _ => error,
            })?;
        let log = log.into_inner();
        let log = log.map(move |part| {
            let TailLogsResponse { data, is_masked } = part?;
            if is_restricted && !is_masked {
                return Err(unmasked(name.as_str(), "runs an earlier release: upgrade it"));
            }
            Ok(TailAgentLogsResponse { data })
        });
        // After the agent has left the node, its log does not grow, but its last lines are still to
        // be sent.
        let has_left = has_left(self.raft.clone(), id, node);
        let ended = async move {
            has_left.await;
            tokio::time::sleep(LOG_GRACE).await;
        };
        Ok(Box::pin(log.take_until(ended)))
    }
}
