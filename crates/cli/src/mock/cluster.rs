//! A cluster that changes one agent at each look at the change.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_client::Client;
use fleet_proto::v1::{
    agent::{DesiredState, State},
    agent_service_server::{AgentService, AgentServiceServer},
    change_effect::Cost,
    change_service_server::{ChangeService, ChangeServiceServer},
    fleet_service_server::{FleetService, FleetServiceServer},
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
        })
    }
}

fn short(name: &str) -> String {
    name.replace("fleets/", "").replace("agents/", "")
}

impl Known {
    fn create(&mut self, name: &str, new: Agent) -> Agent {
        let state = match new.desired_state() {
            DesiredState::Stopped => State::Stopped,
            _ => State::Ready,
        };
        let placement = Placement { node_display_name: "n1".into(), ..Placement::default() };
        let (name, placement) = (name.to_owned(), Some(placement));
        let agent = Agent { name: name.clone(), placement, state: state.into(), ..new };
        self.agents.insert(name, agent.clone());
        agent
    }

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

#[tonic::async_trait]
impl ChangeService for Cluster {
    async fn update_agent(
        &self,
        request: Request<UpdateAgentRequest>,
    ) -> Result<Response<UpdateAgentResponse>, Status> {
        let request = request.into_inner();
        let agent = request.agent.unwrap();
        let mut known = self.known();
        if !request.validate_only {
            let paths = request.update_mask.unwrap().paths.join(" ");
            known.calls.push(format!("update {}: {paths}", short(&agent.name)));
        }
        let (name, fleet) = (agent.name.clone(), agent.name.rsplit_once("/agents").unwrap().0);
        let effect = known.update(fleet, vec![agent.clone()], request.validate_only).pop();
        let agent = known.agents.get(&name).cloned();
        Ok(Response::new(UpdateAgentResponse { agent, effect, ..Default::default() }))
    }

    async fn update_fleet(
        &self,
        request: Request<UpdateFleetRequest>,
    ) -> Result<Response<UpdateFleetResponse>, Status> {
        let UpdateFleetRequest { fleet, update_mask, validate_only, at_once, .. } =
            request.into_inner();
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
        Ok(Response::new(UpdateFleetResponse { fleet: Some(fleet), effects, ..Default::default() }))
    }

    async fn update_fleet_and_agents(
        &self,
        request: Request<UpdateFleetAndAgentsRequest>,
    ) -> Result<Response<UpdateFleetAndAgentsResponse>, Status> {
        let request = request.into_inner();
        let (fleet, mut known) = (request.fleet.unwrap(), self.known());
        let there = known.fleets.get(&fleet.name).cloned().unwrap();
        let fleet_fields = match there.labels == fleet.labels {
            true => Vec::new(),
            false => vec!["labels".to_owned()],
        };
        if !request.validate_only {
            let agents = request.agents.len();
            known.calls.push(format!("change {} and {agents} agents", short(&fleet.name)));
        }
        let effects = known.update(&fleet.name, request.agents, request.validate_only);
        if !request.validate_only {
            known.fleets.insert(fleet.name.clone(), fleet);
        }
        let stopped = known.change.iter().filter(|it| it.state() == change::State::Stopped);
        let unfinished = stopped.cloned().collect();
        Ok(Response::new(UpdateFleetAndAgentsResponse {
            effects,
            fleet_fields,
            unfinished,
            change_number: 1,
            warnings: Vec::new(),
        }))
    }

    async fn get_change(
        &self,
        _: Request<GetChangeRequest>,
    ) -> Result<Response<GetChangeResponse>, Status> {
        Ok(Response::new(GetChangeResponse {
            change: self.known().advance(),
            unfinished: Vec::new(),
        }))
    }

    async fn resume_change(
        &self,
        _: Request<ResumeChangeRequest>,
    ) -> Result<Response<ResumeChangeResponse>, Status> {
        let mut known = self.known();
        known.calls.push("resume".into());
        let change = known.change.as_mut();
        let change = change.ok_or_else(|| Status::failed_precondition("no such change"))?;
        change.set_state(change::State::Running);
        Ok(Response::new(ResumeChangeResponse { change: Some(change.clone()) }))
    }

    unused! {
        restart_fleet RestartFleetRequest RestartFleetResponse
        list_changes ListChangesRequest ListChangesResponse
        stop_change StopChangeRequest StopChangeResponse
        undo_change UndoChangeRequest UndoChangeResponse
    }
}

#[tonic::async_trait]
impl FleetService for Cluster {
    async fn get_fleet(
        &self,
        request: Request<GetFleetRequest>,
    ) -> Result<Response<GetFleetResponse>, Status> {
        let fleet = self.known().fleets.get(&request.into_inner().name).cloned();
        let fleet = fleet.ok_or_else(|| Status::not_found("no such fleet"))?;
        Ok(Response::new(GetFleetResponse { fleet: Some(fleet), ..Default::default() }))
    }

    unused! {
        create_fleet CreateFleetRequest CreateFleetResponse
        get_files GetFilesRequest GetFilesResponse
        list_fleets ListFleetsRequest ListFleetsResponse
        delete_fleet DeleteFleetRequest DeleteFleetResponse
        purge_fleet PurgeFleetRequest PurgeFleetResponse
    }
}

#[tonic::async_trait]
impl AgentService for Cluster {
    type TailAgentLogsStream =
        Pin<Box<dyn Stream<Item = Result<TailAgentLogsResponse, Status>> + Send>>;

    async fn get_agent(
        &self,
        request: Request<GetAgentRequest>,
    ) -> Result<Response<GetAgentResponse>, Status> {
        let agent = self.known().agents.get(&request.into_inner().name).cloned();
        let agent = agent.ok_or_else(|| Status::not_found("no such agent"))?;
        Ok(Response::new(GetAgentResponse { agent: Some(agent) }))
    }

    async fn list_agents(
        &self,
        request: Request<ListAgentsRequest>,
    ) -> Result<Response<ListAgentsResponse>, Status> {
        let parent = format!("{}/", request.into_inner().parent);
        let known = self.known();
        let agents = known.agents.values().filter(|it| it.name.starts_with(&parent));
        let agents = agents.cloned().collect();
        Ok(Response::new(ListAgentsResponse { agents, ..ListAgentsResponse::default() }))
    }

    async fn plan_agents(
        &self,
        request: Request<PlanAgentsRequest>,
    ) -> Result<Response<PlanAgentsResponse>, Status> {
        let fleets = request.into_inner().fleets.into_iter();
        let agents = fleets.flat_map(|fleet| {
            let name = move |id: &str| format!("fleets/{}/agents/{id}", fleet.fleet_id);
            let new = fleet.requests.into_iter();
            new.map(move |it| Agent { name: name(&it.agent_id), ..*it.agent.unwrap() })
        });
        let agents = agents.collect();
        Ok(Response::new(PlanAgentsResponse { agents, ..Default::default() }))
    }

    async fn create_fleets_and_agents(
        &self,
        request: Request<CreateFleetsAndAgentsRequest>,
    ) -> Result<Response<CreateFleetsAndAgentsResponse>, Status> {
        let (mut known, mut agents) = (self.known(), Vec::new());
        for fleet in request.into_inner().fleets {
            known.calls.push(format!("create {} agents", fleet.requests.len()));
            let name = format!("fleets/{}", fleet.fleet_id);
            if let Some(new) = fleet.fleet {
                known.fleets.insert(name.clone(), Fleet { name: name.clone(), ..new });
            }
            for new in fleet.requests {
                let id = format!("{name}/agents/{}", new.agent_id);
                agents.push(known.create(&id, *new.agent.unwrap()));
            }
        }
        Ok(Response::new(CreateFleetsAndAgentsResponse { agents }))
    }

    async fn start_agent(
        &self,
        request: Request<StartAgentRequest>,
    ) -> Result<Response<StartAgentResponse>, Status> {
        self.known().calls.push(format!("start {}", short(&request.into_inner().name)));
        Ok(Response::new(StartAgentResponse::default()))
    }

    async fn stop_agent(
        &self,
        request: Request<StopAgentRequest>,
    ) -> Result<Response<StopAgentResponse>, Status> {
        self.known().calls.push(format!("stop {}", short(&request.into_inner().name)));
        Ok(Response::new(StopAgentResponse::default()))
    }

    async fn batch_delete_agents(
        &self,
        request: Request<BatchDeleteAgentsRequest>,
    ) -> Result<Response<BatchDeleteAgentsResponse>, Status> {
        let mut known = self.known();
        for name in request.into_inner().names {
            known.calls.push(format!("delete {}", short(&name)));
            known.agents.remove(&name);
        }
        Ok(Response::new(BatchDeleteAgentsResponse {}))
    }

    async fn tail_agent_logs(
        &self,
        _: Request<TailAgentLogsRequest>,
    ) -> Result<Response<Self::TailAgentLogsStream>, Status> {
        Err(Status::unimplemented(""))
    }

    unused! {
        create_agent CreateAgentRequest CreateAgentResponse
        explain_agent ExplainAgentRequest ExplainAgentResponse
        batch_create_agents BatchCreateAgentsRequest BatchCreateAgentsResponse
        move_agent MoveAgentRequest MoveAgentResponse
        restart_agent RestartAgentRequest RestartAgentResponse
        delete_agent DeleteAgentRequest DeleteAgentResponse
    }
}
