//! `fleet.v1.AgentService`.
//!
//! This file has the methods of the service. Longer ones continue in the other files:
//!
//! - `parse`: reads requests for new agents.
//! - `create`: creates agents of one fleet.
//! - `batch`: changes agents of several fleets in one log entry.
//! - `plan`: shows what a call would create.
//! - `retry`: recognizes repeated calls.
//! - `environment`: refuses variables that the host sets itself.
//! - `list`: lists agents page by page.
//! - `explain`: explains placements.
//! - `moves`: moves an agent.
//! - `logs`: forwards logs.
//! - `webhooks`: lists, replays and discards stored webhooks.
//! - `versions`: checks and chooses versions of runtimes.

mod batch;
mod bots;
mod create;
mod defaults;
mod environment;
mod explain;
mod heirs;
mod list;
pub(crate) mod logs;
mod losses;
mod moves;
mod open_ports;
mod parse;
mod plan;
mod retry;
mod serving;
pub(crate) mod sharing;
mod slowest_loss;
mod tuning;
mod versions;
mod webhooks;

use fleet_control::auth::caller::Caller;
use fleet_core::{
    DeleteAgent, Desired, Operation, Rejection, RestartAgent, SetAgentDesired, State,
    commands::WebhookStep,
};
use fleet_proto::{
    convert::api as convert,
    error::from_rejection,
    resource,
    v1::{
        Agent, BatchCreateAgentsRequest, BatchCreateAgentsResponse, BatchDeleteAgentsRequest,
        BatchDeleteAgentsResponse, CreateAgentRequest, CreateAgentResponse,
        CreateFleetsAndAgentsRequest, CreateFleetsAndAgentsResponse, DeleteAgentRequest,
        DeleteAgentResponse, DiscardWebhooksRequest, DiscardWebhooksResponse, ExplainAgentRequest,
        ExplainAgentResponse, FromFleet, GetAgentRequest, GetAgentResponse, ListAgentsRequest,
        ListAgentsResponse, ListWebhooksRequest, ListWebhooksResponse, MoveAgentRequest,
        MoveAgentResponse, PlanAgentsRequest, PlanAgentsResponse, ReplayWebhooksRequest,
        ReplayWebhooksResponse, RestartAgentRequest, RestartAgentResponse, StartAgentRequest,
        StartAgentResponse, StopAgentRequest, StopAgentResponse, TailAgentLogsRequest,
        agent_service_server::AgentService,
    },
};
use fleet_types::AgentId;
use prost::Name;
use tonic::{Request, Response, Status};

use self::logs::Logs;
pub(super) use self::{environment::check_variable_count, list::for_role, versions::check_version};
use super::Api;

impl Api {
    pub(crate) async fn agent(&self, id: AgentId) -> Result<Agent, Status> {
        let show = |state: &State| {
            let agent = state.agent(&id)?;
            Some(Agent { from_fleet: from_fleet(state, agent), ..self.show_agent(state, agent) })
        };
        let found = self.read(show).await?;
        found.ok_or_else(|| from_rejection(&Rejection::AgentUnknown(id)))
    }

    async fn set_desired(
        &self,
        name: &str,
        request_id: &str,
        content: &impl Name,
        desired: Desired,
    ) -> Result<Option<Agent>, Status> {
        let agent = resource::parse_agent("name", name)?;
        let operation =
            Operation::SetAgentDesired(SetAgentDesired { agent: agent.clone(), desired });
        self.change(request_id, content, operation).await?;
        Ok(Some(self.agent(agent).await?))
    }
}

/// Returns the variables, secrets and files that an agent has from its fleet.
fn from_fleet(state: &State, agent: &fleet_core::Agent) -> Option<FromFleet> {
    let spec = &agent.spec;
    let settings = state.settings(state.fleets().get(&agent.id.fleet)?, agent.base);
    let is_own = |name: &String| {
        spec.environment.iter().any(|(own, _)| own == name)
            || spec.secret_environment.iter().any(|(own, _)| own == name)
    };
    let bundle = state.bundle(&agent.id.fleet, &spec.shared.environment).into_iter();
    let variables = bundle.flat_map(|bundle| &bundle.environment).map(|(name, _)| name);
    Some(FromFleet {
        variables: variables.filter(|name| !is_own(name)).cloned().collect(),
        secrets: settings.secrets.iter().map(ToString::to_string).collect(),
        files_digest: spec.shared.files.clone(),
    })
}

/// Returns all named agents, in the given order.
fn find_all(
    state: &State,
    names: &[AgentId],
    creation: Option<&fleet_core::Request>,
) -> Result<Vec<Agent>, Status> {
    let own = |id| state.agent(id).filter(|it| crate::is_made_by(state, creation, it.created));
    let find = |id| own(id).map(|agent| convert::agent(state, agent));
    let missing = |id: &AgentId| from_rejection(&Rejection::AgentUnknown(id.clone()));
    collect_exactly(names.iter().map(|id| find(id).ok_or_else(|| missing(id))))
}

/// Collects large values until the first error. `collect` reserves room for four at least.
fn collect_exactly<T>(
    results: impl ExactSizeIterator<Item = Result<T, Status>>,
) -> Result<Vec<T>, Status> {
    let mut all: Vec<T> = Vec::with_capacity(results.len());
    for result in results {
        all.push(result?);
    }
    Ok(all)
}

#[fleet_proto::service]
impl AgentService for Api {
    async fn create_agent(
        &self,
        request: Request<CreateAgentRequest>,
    ) -> Result<Response<CreateAgentResponse>, Status> {
        let agent = self.create_one(request.into_inner()).await?;
        Ok(Response::new(CreateAgentResponse { agent }))
    }

    async fn batch_create_agents(
        &self,
        request: Request<BatchCreateAgentsRequest>,
    ) -> Result<Response<BatchCreateAgentsResponse>, Status> {
        let agents = self.create_batch(request.into_inner()).await?;
        Ok(Response::new(BatchCreateAgentsResponse { agents }))
    }

    async fn explain_agent(
        &self,
        request: Request<ExplainAgentRequest>,
    ) -> Result<Response<ExplainAgentResponse>, Status> {
        Ok(Response::new(self.explain(request.into_inner()).await?))
    }

    async fn move_agent(
        &self,
        request: Request<MoveAgentRequest>,
    ) -> Result<Response<MoveAgentResponse>, Status> {
        let agent = self.start_move(request.into_inner()).await?;
        Ok(Response::new(MoveAgentResponse { agent: Some(agent) }))
    }

    async fn plan_agents(
        &self,
        request: Request<PlanAgentsRequest>,
    ) -> Result<Response<PlanAgentsResponse>, Status> {
        Ok(Response::new(self.plan(request.into_inner()).await?))
    }

    async fn create_fleets_and_agents(
        &self,
        request: Request<CreateFleetsAndAgentsRequest>,
    ) -> Result<Response<CreateFleetsAndAgentsResponse>, Status> {
        let agents = self.create_together(request.into_inner()).await?;
        Ok(Response::new(CreateFleetsAndAgentsResponse { agents }))
    }

    async fn batch_delete_agents(
        &self,
        request: Request<BatchDeleteAgentsRequest>,
    ) -> Result<Response<BatchDeleteAgentsResponse>, Status> {
        self.delete_together(&request.into_inner()).await?;
        Ok(Response::new(BatchDeleteAgentsResponse {}))
    }

    async fn get_agent(
        &self,
        request: Request<GetAgentRequest>,
    ) -> Result<Response<GetAgentResponse>, Status> {
        let role = Caller::of(&request)?.role();
        let id = resource::parse_agent("name", &request.into_inner().name)?;
        Ok(Response::new(GetAgentResponse { agent: Some(for_role(self.agent(id).await?, role)) }))
    }

    async fn list_agents(
        &self,
        request: Request<ListAgentsRequest>,
    ) -> Result<Response<ListAgentsResponse>, Status> {
        let caller = Caller::of(&request)?;

        let listed = self.list(request.into_inner(), caller).await?;
        Ok(Response::new(listed))
    }

    async fn start_agent(
        &self,
        request: Request<StartAgentRequest>,
    ) -> Result<Response<StartAgentResponse>, Status> {
        let r = request.into_inner();
        let agent = self.set_desired(&r.name, &r.request_id, &r, Desired::Running).await?;
        Ok(Response::new(StartAgentResponse { agent }))
    }

    async fn stop_agent(
        &self,
        request: Request<StopAgentRequest>,
    ) -> Result<Response<StopAgentResponse>, Status> {
        let r = request.into_inner();
        let agent = self.set_desired(&r.name, &r.request_id, &r, Desired::Stopped).await?;
        Ok(Response::new(StopAgentResponse { agent }))
    }

    async fn restart_agent(
        &self,
        request: Request<RestartAgentRequest>,
    ) -> Result<Response<RestartAgentResponse>, Status> {
        let request = request.into_inner();
        let agent = resource::parse_agent("name", &request.name)?;
        if request.wait_for_idle && !self.is_done(&request.request_id, &request).await? {
            self.await_idle(&agent).await?;
        }
        let operation = Operation::RestartAgent(RestartAgent { agent: agent.clone() });
        self.change(&request.request_id, &request, operation).await?;
        Ok(Response::new(RestartAgentResponse { agent: Some(self.agent(agent).await?) }))
    }

    async fn delete_agent(
        &self,
        request: Request<DeleteAgentRequest>,
    ) -> Result<Response<DeleteAgentResponse>, Status> {
        let request = request.into_inner();
        let agent = resource::parse_agent("name", &request.name)?;
        self.check_no_webhooks(std::slice::from_ref(&agent)).await?;
        let operation = Operation::DeleteAgent(DeleteAgent { agent });
        self.change(&request.request_id, &request, operation).await?;
        Ok(Response::new(DeleteAgentResponse {}))
    }

    async fn list_webhooks(
        &self,
        request: Request<ListWebhooksRequest>,
    ) -> Result<Response<ListWebhooksResponse>, Status> {
        let agent = resource::parse_agent("name", &request.get_ref().name)?;
        let webhooks = self.read(|state| webhooks::list(state, &agent)).await??;
        Ok(Response::new(ListWebhooksResponse { webhooks }))
    }

    async fn replay_webhooks(
        &self,
        request: Request<ReplayWebhooksRequest>,
    ) -> Result<Response<ReplayWebhooksResponse>, Status> {
        let request = request.into_inner();
        let operation = webhooks::steering(&request.name, &request.ids, WebhookStep::Replay)?;
        self.change(&request.request_id, &request, operation).await?;
        Ok(Response::new(ReplayWebhooksResponse {}))
    }

    async fn discard_webhooks(
        &self,
        request: Request<DiscardWebhooksRequest>,
    ) -> Result<Response<DiscardWebhooksResponse>, Status> {
        let request = request.into_inner();
        let operation = webhooks::steering(&request.name, &request.ids, WebhookStep::Discard)?;
        self.change(&request.request_id, &request, operation).await?;
        Ok(Response::new(DiscardWebhooksResponse {}))
    }

    type TailAgentLogsStream = Logs;

    async fn tail_agent_logs(
        &self,
        request: Request<TailAgentLogsRequest>,
    ) -> Result<Response<Logs>, Status> {
        Ok(Response::new(self.tail(&Caller::of(&request)?, request.into_inner()).await?))
    }
}
