//! A cluster that changes one agent at each look at the change.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_client::Client;
use fleet_proto::v1::{
    agent_service_server::{AgentService, AgentServiceServer},
    change_effect::Cost,
    change_service_server::{ChangeService, ChangeServiceServer},
    fleet_service_server::{FleetService, FleetServiceServer},
    wait_service_server::{WaitService, WaitServiceServer},
    *,
};
use futures::Stream;
use tonic::{Request, Response, Status};

use super::{serve, unused};

/// Everything that the cluster knows.
#[derive(Default)]
pub struct Known {
    /// By resource name.
    pub fleets: BTreeMap<String, Fleet>,
    /// By resource name.
    pub agents: BTreeMap<String, Agent>,
    /// The latest change of any fleet.
    pub change: Option<Change>,
    /// Set if no agent becomes ready with a new definition.
    pub is_faulty: bool,
    /// All calls that changed something.
    pub calls: Vec<String>,
}

/// A cluster in the memory of a test.
#[derive(Clone, Default)]
pub struct Cluster(Arc<Mutex<Known>>);

impl Cluster {
    /// Returns what the cluster knows.
    pub fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap()
    }

    /// Returns the calls since the last look that changed something.
    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.known().calls)
    }

    /// Serves the cluster, and returns a client for it.
    pub fn serve(&self) -> Client {
        serve(|routes| {
            routes.add_service(AgentServiceServer::new(self.clone()));
            routes.add_service(FleetServiceServer::new(self.clone()));
            routes.add_service(ChangeServiceServer::new(self.clone()));
            routes.add_service(WaitServiceServer::new(self.clone()));
        })
    }
}

fn short(name: &str) -> String {
    name.replace("fleets/", "").replace("agents/", "")
}

impl Known {
    fn begin(&mut self, fleet: &str) {
        let waiting = self.agents.values().filter(|it| it.change_pending).count();
        self.change = Some(Change {
            fleet: fleet.into(),
            number: 1,
            state: change::State::Running.into(),
            waiting: u32::try_from(waiting).unwrap(),
            ..Change::default()
        });
    }

    /// Changes agents of a fleet, and returns the effects.
    fn update(
        &mut self,
        fleet: &str,
        agents: Vec<Agent>,
        validate_only: bool,
    ) -> Vec<ChangeEffect> {
        let mut effects = Vec::new();
        for new in agents {
            let there = self.agents.get_mut(&new.name).unwrap();
            if there.spec == new.spec {
                continue;
            }
            let is_restart = there.spec.as_ref().map(|it| &it.command)
                != new.spec.as_ref().map(|it| &it.command);
            effects.push(ChangeEffect {
                agent: new.name,
                fields: vec![if is_restart { "spec.command" } else { "spec.priority" }.into()],
                cost: if is_restart { Cost::Restart } else { Cost::None }.into(),
                ..ChangeEffect::default()
            });
            if !validate_only {
                (there.spec, there.change_pending) = (new.spec, true);
            }
        }
        if !validate_only && !effects.is_empty() {
            self.begin(fleet);
        }
        effects
    }

    /// Continues the change by one step, as a leader does between two questions about it: one more
    /// agent gets its new definition, or the change stops if this cluster is faulty. Returns the
    /// change.
    fn advance(&mut self) -> Option<Change> {
        let change = self.change.as_mut()?;
        if change.state() != change::State::Running {
            return Some(change.clone());
        }
        let next = self.agents.values_mut().find(|agent| agent.change_pending);
        match next {
            Some(agent) if self.is_faulty => {
                change.set_state(change::State::Stopped);
                change.message = format!("agent {}: exit code 3", short(&agent.name));
            }
            Some(agent) => {
                agent.change_pending = false;
                (change.waiting, change.changed) = (change.waiting - 1, change.changed + 1);
            }
            None => change.set_state(change::State::Done),
        }
        Some(change.clone())
    }
}

#[fleet_proto::service]
impl ChangeService for Cluster {
    async fn update_agent(
        &self,
        request: UpdateAgentRequest,
    ) -> Result<UpdateAgentResponse, Status> {
        let agent = request.agent.unwrap();
        let mut known = self.known();
        if !request.validate_only {
            let paths = request.update_mask.unwrap().paths.join(" ");
            known.calls.push(format!("update {}: {paths}", short(&agent.name)));
        }
        let (name, fleet) = (agent.name.clone(), agent.name.rsplit_once("/agents").unwrap().0);
        let effect = known.update(fleet, vec![agent.clone()], request.validate_only).pop();
        let agent = known.agents.get(&name).cloned();
        Ok(UpdateAgentResponse { agent, effect, ..Default::default() })
    }

    async fn update_fleet(
        &self,
        request: UpdateFleetRequest,
    ) -> Result<UpdateFleetResponse, Status> {
        let UpdateFleetRequest { fleet, update_mask, validate_only, at_once, .. } = request;
        let (fleet, mut known) = (fleet.unwrap(), self.known());
        let effect = |agent: &String| ChangeEffect {
            agent: agent.clone(),
            fields: vec!["fleet.config_json".into()],
            cost: Cost::Restart.into(),
            ..ChangeEffect::default()
        };
        let effects = known.agents.keys().map(effect).collect();
        if !validate_only {
            let paths = update_mask.unwrap().paths.join(" ");
            known.calls.push(format!("update {}: {paths}, {at_once}", short(&fleet.name)));
            known.agents.values_mut().for_each(|agent| agent.change_pending = true);
            known.begin(&fleet.name);
        }
        Ok(UpdateFleetResponse { fleet: Some(fleet), effects, ..Default::default() })
    }

    async fn get_change(&self, _: GetChangeRequest) -> Result<GetChangeResponse, Status> {
        Ok(GetChangeResponse { change: self.known().advance(), unfinished: Vec::new() })
    }

    async fn resume_change(&self, _: ResumeChangeRequest) -> Result<ResumeChangeResponse, Status> {
        let mut known = self.known();
        known.calls.push("resume".into());
        let change = known.change.as_mut();
        let change = change.ok_or_else(|| Status::failed_precondition("no such change"))?;
        change.set_state(change::State::Running);
        Ok(ResumeChangeResponse { change: Some(change.clone()) })
    }

    unused! {
        update_fleet_and_agents UpdateFleetAndAgentsRequest UpdateFleetAndAgentsResponse
        restart_fleet RestartFleetRequest RestartFleetResponse
        list_changes ListChangesRequest ListChangesResponse
        stop_change StopChangeRequest StopChangeResponse
        undo_change UndoChangeRequest UndoChangeResponse
    }
}

#[fleet_proto::service]
impl FleetService for Cluster {
    async fn get_fleet(&self, request: GetFleetRequest) -> Result<GetFleetResponse, Status> {
        let fleet = self.known().fleets.get(&request.name).cloned();
        let fleet = fleet.ok_or_else(|| Status::not_found("no such fleet"))?;
        Ok(GetFleetResponse { fleet: Some(fleet), ..Default::default() })
    }

    unused! {
        create_fleet CreateFleetRequest CreateFleetResponse
        get_files GetFilesRequest GetFilesResponse
        list_fleets ListFleetsRequest ListFleetsResponse
        delete_fleet DeleteFleetRequest DeleteFleetResponse
        purge_fleet PurgeFleetRequest PurgeFleetResponse
    }
}

#[fleet_proto::service]
impl AgentService for Cluster {
    type TailAgentLogsStream =
        Pin<Box<dyn Stream<Item = Result<TailAgentLogsResponse, Status>> + Send>>;

    async fn get_agent(&self, request: GetAgentRequest) -> Result<GetAgentResponse, Status> {
        let agent = self.known().agents.get(&request.name).cloned();
        let agent = agent.ok_or_else(|| Status::not_found("no such agent"))?;
        Ok(GetAgentResponse { agent: Some(agent) })
    }

    async fn list_agents(&self, request: ListAgentsRequest) -> Result<ListAgentsResponse, Status> {
        let parent = format!("{}/", request.parent);
        let known = self.known();
        let agents = known.agents.values().filter(|it| it.name.starts_with(&parent));
        let agents = agents.cloned().collect();
        Ok(ListAgentsResponse { agents, ..ListAgentsResponse::default() })
    }

    async fn tail_agent_logs(
        &self,
        _: TailAgentLogsRequest,
    ) -> Result<Self::TailAgentLogsStream, Status> {
        Err(Status::unimplemented(""))
    }

    unused! {
        plan_agents PlanAgentsRequest PlanAgentsResponse
        create_fleets_and_agents CreateFleetsAndAgentsRequest CreateFleetsAndAgentsResponse
        start_agent StartAgentRequest StartAgentResponse
        stop_agent StopAgentRequest StopAgentResponse
        batch_delete_agents BatchDeleteAgentsRequest BatchDeleteAgentsResponse
        list_webhooks ListWebhooksRequest ListWebhooksResponse
        replay_webhooks ReplayWebhooksRequest ReplayWebhooksResponse
        discard_webhooks DiscardWebhooksRequest DiscardWebhooksResponse
        create_agent CreateAgentRequest CreateAgentResponse
        explain_agent ExplainAgentRequest ExplainAgentResponse
        batch_create_agents BatchCreateAgentsRequest BatchCreateAgentsResponse
        move_agent MoveAgentRequest MoveAgentResponse
        restart_agent RestartAgentRequest RestartAgentResponse
        delete_agent DeleteAgentRequest DeleteAgentResponse
    }
}

#[fleet_proto::service]
impl WaitService for Cluster {
    type WatchWaitStream = Pin<Box<dyn Stream<Item = Result<WatchWaitResponse, Status>> + Send>>;

    /// Has no room, so that the caller polls, which advances the change.
    async fn watch_wait(&self, _: WatchWaitRequest) -> Result<Self::WatchWaitStream, Status> {
        Err(Status::resource_exhausted("too many waits"))
    }

    unused! {
        wait_for_agents WaitForAgentsRequest WaitForAgentsResponse
        wait_for_change WaitForChangeRequest WaitForChangeResponse
        wait_for_purge WaitForPurgeRequest WaitForPurgeResponse
    }
}
