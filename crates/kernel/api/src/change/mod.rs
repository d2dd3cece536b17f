//! `fleet.v1.ChangeService`: new definitions for fleets and agents that run.
//!
//! This file reads the requests. `update.rs` carries out edits, `steer.rs` stops, resumes and
//! undoes changes, and `view.rs` shows them. `omissions.rs` guards the values that an edit leaves
//! out.

mod omissions;
mod sets;
mod steer;
mod update;
mod view;

use fleet_core::{Operation, Outcome, Rejection};
use fleet_proto::{
    convert::api as convert,
    error::{from_rejection, invalid_field},
    mask, resource,
    v1::{
        self, Agent, GetChangeRequest, GetChangeResponse, ListChangesRequest, ListChangesResponse,
        RestartFleetRequest, RestartFleetResponse, ResumeChangeRequest, ResumeChangeResponse,
        StopChangeRequest, StopChangeResponse, UndoChangeRequest, UndoChangeResponse,
        UpdateAgentRequest, UpdateAgentResponse, UpdateFleetAndAgentsRequest,
        UpdateFleetAndAgentsResponse, UpdateFleetRequest, UpdateFleetResponse,
        change_service_server::ChangeService,
    },
};
use fleet_types::{AgentId, FleetName};
use prost::Name;
use prost_types::FieldMask;
use tonic::Status;

pub(super) use self::update::{parse_at_once, parse_trial};

use self::{
    omissions::Guarded,
    update::{Options, Updated},
};
use super::Api;
use crate::update_rule::StatedVersion;

/// Fields of a fleet that only the server sets.
const FLEET_OUTPUT: [&str; 6] =
    ["agents", "create_time", "unique_id", "revision", "in_force", "values_hidden"];

fn parse_mask(mask: Option<&FieldMask>) -> Vec<String> {
    mask.map(|mask| mask.paths.clone()).unwrap_or_default()
}

fn bad_mask((path, why): (String, String)) -> Status {
    invalid_field("MASK_INVALID", "update_mask", &path, why)
}

/// Reads the mask of an agent, and refuses the fields that an update would ignore.
fn agent_mask(mask: Option<&FieldMask>) -> Result<Vec<String>, Status> {
    let paths = parse_mask(mask);
    if paths.is_empty() || paths == ["*"] {
        return Ok(vec!["spec".into()]);
    }
    // A path that names no field gets the list of the fields as its answer.
    mask::merge("fleet.v1.Agent", &Agent::default(), &Agent::default(), &paths)
        .map_err(bad_mask)?;
    let is_read = |path: &str| matches!(path.split('.').next(), Some("spec" | "name" | "etag"));
    match paths.iter().find(|path| !is_read(path)) {
        None => Ok(paths),
        Some(path) => {
            let why = match path.as_str() {
                "desired_state" => {
                    "an update starts or stops no agent: call StartAgent or StopAgent"
                }
                _ => "only the server sets this field: name a field below `spec`",
            };
            Err(bad_mask((path.clone(), why.into())))
        }
    }
}

/// Clears the values that an update must not take over from the present specification.
fn drop_unnamed(spec: &mut v1::AgentSpec, paths: &[String]) {
    if !paths.iter().any(|path| path == "spec" || path == "spec.version") {
        // The request states no version, so the agent keeps the one that it is to have.
        spec.version.clear();
    }
    if spec.idle() != v1::agent_spec::Idle::Stop
        && !paths.iter().any(|path| path == "spec" || path == "spec.idle_after_seconds")
        && paths.iter().any(|path| path == "spec.idle")
    {
        // The idle time belongs to the previous treatment.
        spec.idle_after_seconds = 0;
    }
    let names = |field: &str| paths.iter().any(|path| *path == format!("spec.requests.{field}"));
    if let Some(requests) = &mut spec.requests
        && names("memory_bytes")
        && !names("resting_memory_bytes")
    {
        // The figure for rest belongs to the previous memory.
        requests.resting_memory_bytes = 0;
    }
}

impl Api {
    /// Commits a command that begins a change, and returns the number of the change.
    async fn commit_change(
        &self,
        fleet: &FleetName,
        request_id: &str,
        content: &impl Name,
        operation: Operation,
    ) -> Result<u64, Status> {
        Ok(match self.store.change(request_id, content, operation).await? {
            Outcome::Done(revision) | Outcome::Repeated(revision) => {
                self.raft.read(|state| view::number_at(state, fleet, revision))
            }
            Outcome::NodeAdmitted { .. } | Outcome::NodeRegistered { .. } => 0,
        })
    }

    /// Runs the checks of an update on a new definition of one agent, and changes nothing.
    pub async fn check_update(&self, fleet: &FleetName, agent: Agent) -> Result<(), Status> {
        let fleet = v1::Fleet { limits: None, ..self.fleet(fleet.clone()).await? };
        let options = Options { agents_only: true, validate_only: true, ..Options::default() };
        self.update(fleet, vec![agent], &UpdateAgentRequest::default(), options).await.map(drop)
    }

    /// Returns the fleet of a request, with the present values of the fields that are outside of
    /// the mask or unknown to the client. Returns the paths of the latter fields, too.
    async fn masked_fleet(
        &self,
        new: Option<v1::Fleet>,
        mask: Option<&FieldMask>,
        version: StatedVersion,
    ) -> Result<(v1::Fleet, Vec<String>), Status> {
        let new: v1::Fleet = new.unwrap_or_default();
        let paths: Vec<String> = parse_mask(mask);
        let is_output =
            |path: &&String| FLEET_OUTPUT.contains(&path.split('.').next().unwrap_or(""));
        if let Some(path) = paths.iter().find(is_output) {
            return Err(bad_mask((path.clone(), "only the server sets this field".into())));
        }
        let old = self.fleet(resource::parse_fleet("fleet.name", &new.name)?).await?;
        let mut merged = mask::merge("fleet.v1.Fleet", &old, &new, &paths).map_err(bad_mask)?;
        if paths.is_empty() || paths == ["*"] {
            // Only their own path removes bounds, so that a deployer need not send them.
            merged.bounds = merged.bounds.or_else(|| old.bounds.clone());
        }
        let named: Vec<String> = paths.iter().map(|path| format!("fleet.{path}")).collect();
        let kept = version.keep("fleet", &old, &mut merged, &named);
        Ok((v1::Fleet { name: new.name, etag: new.etag, ..merged }, kept))
    }

    /// Gives agents the present values of the fields that are later than the client.
    fn completed_agents(
        &self,
        mut agents: Vec<Agent>,
        version: StatedVersion,
        kept: &mut Vec<String>,
    ) -> Vec<Agent> {
        for agent in agents.iter_mut().filter(|_| version == StatedVersion::LastRelease) {
            // The update refuses invalid and unknown names.
            let Ok(id) = resource::parse_agent("agents.name", &agent.name) else { continue };
            let old = self.raft.read(|state| convert::agent(state, state.agent(&id)?).spec);
            if let Some((old, new)) = old.zip(agent.spec.as_mut()) {
                let path = format!("agents.{}.spec", id.agent);
                kept.extend(version.keep(&path, &old, new, &[]));
            }
        }
        agents
    }
}

fn fleet_name(fleet: Option<&v1::Fleet>) -> Result<FleetName, Status> {
    resource::parse_fleet("fleet.name", fleet.map_or("", |fleet| &fleet.name))
}

/// Lets the calls that begin changes of one fleet take turns.
///
/// A call reads the definitions, tells its effects and then commits. Another edit in between would
/// make the effects wrong, and a call with a mask would write outdated values back.
pub struct ChangeTurns([tokio::sync::Mutex<()>; 32]);

impl Default for ChangeTurns {
    fn default() -> Self {
        Self(std::array::from_fn(|_| tokio::sync::Mutex::new(())))
    }
}

impl ChangeTurns {
    /// Returns the lock of a fleet, which some other fleets share.
    pub fn of(&self, fleet: &FleetName) -> &tokio::sync::Mutex<()> {
        &self.0[fleet.as_str().bytes().map(usize::from).sum::<usize>() % self.0.len()]
    }
}

#[fleet_proto::service]
impl ChangeService for Api {
    async fn update_agent(
        &self,
        request: UpdateAgentRequest,
    ) -> Result<UpdateAgentResponse, Status> {
        let version = StatedVersion::parse(request.api_version)?;
        let new = request.agent.clone().unwrap_or_default();
        let id: AgentId = resource::parse_agent("agent.name", &new.name)?;
        let turn = self.change_turns.of(&id.fleet).lock().await;
        let found = self.store.read(|state| {
            let fleet = state.fleets().get(&id.fleet)?;
            let agent = state.agent(&id)?;
            Some((convert::fleet(state, fleet), convert::agent(state, agent)))
        });
        let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
        let (mut fleet, old) = found.await?.ok_or_else(unknown)?;
        let paths = agent_mask(request.update_mask.as_ref())?;
        if !paths.iter().any(|path| path == "spec" || path.starts_with("spec.limits")) {
            // An edit of another field must not restart an agent that is older than these defaults.
            fleet.limits = None;
        }
        let mut merged = mask::merge("fleet.v1.Agent", &old, &new, &paths).map_err(bad_mask)?;
        let mut kept_fields = Vec::new();
        if let Some((old, new)) = old.spec.as_ref().zip(merged.spec.as_mut()) {
            let named: Vec<String> = paths.iter().map(|path| format!("agent.{path}")).collect();
            kept_fields = version.keep("agent.spec", old, new, &named);
            drop_unnamed(new, &paths);
        }
        let agent = Agent { name: new.name, spec: merged.spec, etag: new.etag, ..Agent::default() };
        let options = Options {
            request_id: &request.request_id,
            agents_only: true,
            guarded: Guarded::of_agent(version, &parse_mask(request.update_mask.as_ref())),
            validate_only: request.validate_only,
            trial_seconds: request.trial_seconds,
            ..Options::default()
        };
        let Updated { effects, number, unfinished, .. } =
            self.update(fleet, vec![agent], &request, options).await?;
        let effect = effects.into_iter().next();
        let agent = Some(self.agent(id.clone()).await?);
        drop(turn);
        self.await_budgets(&id.fleet, number).await?;
        Ok(UpdateAgentResponse { agent, effect, change_number: number, unfinished, kept_fields })
    }

    async fn update_fleet(
        &self,
        request: UpdateFleetRequest,
    ) -> Result<UpdateFleetResponse, Status> {
        let version = StatedVersion::parse(request.api_version)?;
        let name = fleet_name(request.fleet.as_ref())?;
        let turn = self.change_turns.of(&name).lock().await;
        let mask = request.update_mask.as_ref();
        let (fleet, kept_fields) = self.masked_fleet(request.fleet.clone(), mask, version).await?;
        let options = Options {
            guarded: Guarded::of_fleet(version, &parse_mask(mask)),
            request_id: &request.request_id,
            validate_only: request.validate_only,
            at_once: request.at_once,
            trial_seconds: request.trial_seconds,
            ..Options::default()
        };
        let Updated { effects, number, unfinished, .. } =
            self.update(fleet, Vec::new(), &request, options).await?;
        let fleet = Some(self.fleet(name.clone()).await?);
        drop(turn);
        self.await_budgets(&name, number).await?;
        Ok(UpdateFleetResponse { fleet, effects, change_number: number, unfinished, kept_fields })
    }

    async fn update_fleet_and_agents(
        &self,
        request: UpdateFleetAndAgentsRequest,
    ) -> Result<UpdateFleetAndAgentsResponse, Status> {
        let version = StatedVersion::parse(request.api_version)?;
        let name = fleet_name(request.fleet.as_ref())?;
        let turn = self.change_turns.of(&name).lock().await;
        let mask = request.fleet_mask.as_ref();
        let (fleet, mut kept_fields) =
            self.masked_fleet(request.fleet.clone(), mask, version).await?;
        let agents = self.completed_agents(request.agents.clone(), version, &mut kept_fields);
        let options = Options {
            guarded: Guarded::of_fleet(version, &parse_mask(mask)),
            request_id: &request.request_id,
            validate_only: request.validate_only,
            end_state_without: request.check_end_state.then_some(&request.pruned_agent_ids[..]),
            at_once: request.at_once,
            trial_seconds: request.trial_seconds,
            ..Options::default()
        };
        let Updated { effects, fleet_fields, number: change_number, unfinished, warnings, peak } =
            self.update(fleet, agents, &request, options).await?;
        drop(turn);
        self.await_budgets(&name, change_number).await?;
        let response = UpdateFleetAndAgentsResponse {
            peak,
            effects,
            fleet_fields,
            change_number,
            unfinished,
            warnings,
            kept_fields,
        };
        Ok(response)
    }

    async fn restart_fleet(
        &self,
        request: RestartFleetRequest,
    ) -> Result<RestartFleetResponse, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let _turn = self.change_turns.of(&name).lock().await;
        let options = Options {
            request_id: &request.request_id,
            agents_only: true,
            restart: true,
            guarded: Guarded::Nothing,
            validate_only: request.validate_only,
            end_state_without: None,
            at_once: request.at_once,
            trial_seconds: request.trial_seconds,
        };
        let updated = self.update(self.fleet(name).await?, Vec::new(), &request, options).await?;
        let Updated { effects, number: change_number, .. } = updated;
        Ok(RestartFleetResponse { effects, change_number })
    }

    async fn get_change(&self, request: GetChangeRequest) -> Result<GetChangeResponse, Status> {
        let GetChangeRequest { fleet, number } = request;
        let name = resource::parse_fleet("fleet", &fleet)?;
        if number > 0 {
            let unknown = || from_rejection(&Rejection::ChangeUnknown(name.clone()));
            let change = Some(self.find_change(&name, number).await?.ok_or_else(unknown)?);
            return Ok(GetChangeResponse { change, unfinished: Vec::new() });
        }
        let shown =
            self.find_changes(&name, |change, is_latest| is_latest || change.is_unfinished());
        let mut unfinished = shown.await?;
        Ok(GetChangeResponse { change: unfinished.pop(), unfinished })
    }

    async fn list_changes(
        &self,
        request: ListChangesRequest,
    ) -> Result<ListChangesResponse, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let changes = self.find_changes(&name, |_, _| true).await?;
        Ok(ListChangesResponse { changes })
    }

    async fn stop_change(&self, request: StopChangeRequest) -> Result<StopChangeResponse, Status> {
        Ok(StopChangeResponse { change: self.stop(&request).await? })
    }

    async fn resume_change(
        &self,
        request: ResumeChangeRequest,
    ) -> Result<ResumeChangeResponse, Status> {
        Ok(ResumeChangeResponse { change: self.resume(&request).await? })
    }

    async fn undo_change(&self, request: UndoChangeRequest) -> Result<UndoChangeResponse, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let turn = self.change_turns.of(&name).lock().await;
        let response: UndoChangeResponse = self.undo(&request).await?;
        drop(turn);
        let number: u64 = response.change.as_ref().map_or(0, |change| change.number);
        self.await_budgets(&name, number).await?;
        Ok(response)
    }
}
