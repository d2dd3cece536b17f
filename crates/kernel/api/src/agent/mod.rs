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
//! - `features`: finds the calls that an agent supports.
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
pub(crate) mod features;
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
use tonic::Status;

use self::logs::Logs;
pub(super) use self::{environment::check_variable_count, list::for_role, versions::check_version};
use super::{Api, store::is_made_by};

impl Api {
    pub(crate) async fn agent(&self, id: AgentId) -> Result<Agent, Status> {
        let show = |state: &State| {
            let agent = state.agent(&id)?;
            Some(Agent { from_fleet: from_fleet(state, agent), ..self.show_agent(state, agent) })
        };
        let found = self.store.read(show).await?;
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
        self.store.change(request_id, content, operation).await?;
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
    let own = |id| state.agent(id).filter(|it| is_made_by(state, creation, it.created));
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
        request: CreateAgentRequest,
    ) -> Result<CreateAgentResponse, Status> {
        let agent = self.create_one(request).await?;
        Ok(CreateAgentResponse { agent })
    }

    async fn batch_create_agents(
        &self,
        request: BatchCreateAgentsRequest,
    ) -> Result<BatchCreateAgentsResponse, Status> {
        let agents = self.create_batch(request).await?;
        Ok(BatchCreateAgentsResponse { agents })
    }

    async fn explain_agent(
        &self,
        request: ExplainAgentRequest,
    ) -> Result<ExplainAgentResponse, Status> {
        self.explain(request).await
    }

    async fn move_agent(&self, request: MoveAgentRequest) -> Result<MoveAgentResponse, Status> {
        let agent = self.start_move(request).await?;
        Ok(MoveAgentResponse { agent: Some(agent) })
    }

    async fn plan_agents(&self, request: PlanAgentsRequest) -> Result<PlanAgentsResponse, Status> {
        self.plan(request).await
    }

    async fn create_fleets_and_agents(
        &self,
        request: CreateFleetsAndAgentsRequest,
    ) -> Result<CreateFleetsAndAgentsResponse, Status> {
        let agents = self.create_together(request).await?;
        Ok(CreateFleetsAndAgentsResponse { agents })
    }

    async fn batch_delete_agents(
        &self,
        request: BatchDeleteAgentsRequest,
    ) -> Result<BatchDeleteAgentsResponse, Status> {
        self.delete_together(&request).await?;
        Ok(BatchDeleteAgentsResponse {})
    }

    async fn get_agent(
        &self,
        caller: Caller,
        request: GetAgentRequest,
    ) -> Result<GetAgentResponse, Status> {
        let role = caller.role();
        let id = resource::parse_agent("name", &request.name)?;
        Ok(GetAgentResponse { agent: Some(for_role(self.agent(id).await?, role)) })
    }

    async fn list_agents(
        &self,
        caller: Caller,
        request: ListAgentsRequest,
    ) -> Result<ListAgentsResponse, Status> {
        let listed = self.list(request, caller).await?;
        Ok(listed)
    }

    async fn start_agent(&self, r: StartAgentRequest) -> Result<StartAgentResponse, Status> {
        let agent = self.set_desired(&r.name, &r.request_id, &r, Desired::Running).await?;
        Ok(StartAgentResponse { agent })
    }

    async fn stop_agent(&self, r: StopAgentRequest) -> Result<StopAgentResponse, Status> {
        let agent = self.set_desired(&r.name, &r.request_id, &r, Desired::Stopped).await?;
        Ok(StopAgentResponse { agent })
    }

    async fn restart_agent(
        &self,
        request: RestartAgentRequest,
    ) -> Result<RestartAgentResponse, Status> {
        let agent = resource::parse_agent("name", &request.name)?;
        if request.wait_for_idle && !self.store.is_done(&request.request_id, &request).await? {
            self.await_idle(&agent).await?;
        }
        let operation = Operation::RestartAgent(RestartAgent { agent: agent.clone() });
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(RestartAgentResponse { agent: Some(self.agent(agent).await?) })
    }

    async fn delete_agent(
        &self,
        request: DeleteAgentRequest,
    ) -> Result<DeleteAgentResponse, Status> {
        let agent = resource::parse_agent("name", &request.name)?;
        self.check_no_webhooks(std::slice::from_ref(&agent)).await?;
        let operation = Operation::DeleteAgent(DeleteAgent { agent });
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(DeleteAgentResponse {})
    }

    async fn list_webhooks(
        &self,
        request: ListWebhooksRequest,
    ) -> Result<ListWebhooksResponse, Status> {
        let agent = resource::parse_agent("name", &request.name)?;
        let webhooks = self.store.read(|state| webhooks::list(state, &agent)).await??;
        Ok(ListWebhooksResponse { webhooks })
    }

    async fn replay_webhooks(
        &self,
        request: ReplayWebhooksRequest,
    ) -> Result<ReplayWebhooksResponse, Status> {
        let operation = webhooks::steering(&request.name, &request.ids, WebhookStep::Replay)?;
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(ReplayWebhooksResponse {})
    }

    async fn discard_webhooks(
        &self,
        request: DiscardWebhooksRequest,
    ) -> Result<DiscardWebhooksResponse, Status> {
        let operation = webhooks::steering(&request.name, &request.ids, WebhookStep::Discard)?;
        self.store.change(&request.request_id, &request, operation).await?;
        Ok(DiscardWebhooksResponse {})
    }

    type TailAgentLogsStream = Logs;

    async fn tail_agent_logs(
        &self,
        caller: Caller,
        request: TailAgentLogsRequest,
    ) -> Result<Logs, Status> {
        self.tail(&caller, request).await
    }
}
