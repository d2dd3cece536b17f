//! `AgentService.PlanAgents`, which shows the result of creating fleets and agents together,
//! without creating them.

use std::{collections::BTreeMap, slice};

use fleet_core::{
    Admission, AgentDraft, CreateAll, CreateFleet, Operation, Rejection, State, check_drafts,
    model::Bundle,
    scheduler::{loss_check::LossCheck, planner::Planner},
};
use fleet_proto::{
    error::{Part, from_rejection, invalid_field, metadata, reason},
    v1::{Fleet, PlanAgentsRequest, PlanAgentsResponse, PlannedFleet, Refusal},
};
use fleet_types::{AgentId, FleetName, limits};
use tonic::Status;

use super::{
    create::{admission, place_new, planned_agent},
    parse::ParsedAgent,
};
use crate::{
    Api,
    files::of_requests,
    fleet::{FleetDefaults, check_allowed},
    review::{Stated, routes},
};

/// Fleets and agents of a call that are correct by themselves. They have no nodes yet.
#[derive(Default)]
pub(super) struct ParsedFleets {
    /// The fleets that are to be made.
    new: Vec<CreateFleet>,
    /// The agents that are to be made, by fleet.
    agents: Vec<(FleetName, Vec<ParsedAgent>)>,
    /// The settings that each fleet gives its agents.
    defaults: BTreeMap<FleetName, FleetDefaults>,
    /// The files and variables to store first, for each fleet that has new ones.
    pub(super) bundles: Vec<Vec<Bundle>>,
}

impl ParsedFleets {
    /// The names of the agents, in the order of the call.
    pub(super) fn names(&self) -> Vec<AgentId> {
        let names = self.agents.iter().flat_map(|(fleet, agents)| {
            agents.iter().map(|it| AgentId { fleet: fleet.clone(), agent: it.name.clone() })
        });
        names.collect()
    }

    /// Returns the agents for a review.
    pub(super) fn stated(&self) -> Vec<Stated<'_>> {
        let mut all = Vec::new();
        for (name, agents) in &self.agents {
            let Some(fleet) = self.defaults.get(name) else { continue };
            let is_own = |it: &&Vec<Bundle>| it.first().is_some_and(|it| it.fleet == *name);
            let bundles = self.bundles.iter().find(is_own).map_or(&[][..], Vec::as_slice);
            all.extend(agents.iter().map(|it| it.stated(name, fleet, bundles)));
        }
        all
    }

    /// Returns the warnings about the routes of the new fleets.
    fn unserved_routes(&self, state: &State) -> Vec<String> {
        let agents: Vec<Stated<'_>> = self.stated();
        let new = self.defaults.iter().filter(|(name, _)| !state.fleets().contains_key(*name));
        new.flat_map(|(name, it)| routes::unserved(state, name, &it.models, &agents)).collect()
    }

    /// Chooses a node for each agent.
    pub(super) fn place(self, planner: &mut Planner<'_>, admission: Admission) -> CreateAll {
        let place = |(fleet, agents): (FleetName, Vec<ParsedAgent>)| {
            let drafts: Vec<AgentDraft> = place_new(planner, &fleet, agents);
            (fleet, drafts)
        };
        let agents = self.agents.into_iter().map(place).collect();
        CreateAll { fleets: self.new, agents, admission }
    }
}

/// Returns each agent of a command with its fleet.
pub(super) fn drafts(op: &CreateAll) -> impl Iterator<Item = (&FleetName, &AgentDraft)> {
    op.agents.iter().flat_map(|(fleet, drafts)| drafts.iter().map(move |draft| (fleet, draft)))
}

/// A fleet or an agent that cannot be created, with the reason.
pub(super) struct Refused {
    /// The fleet's name in the call. Empty when all fleets and agents together are refused.
    fleet: String,
    /// The agent's name in the call. Empty when the fleet itself is refused.
    agent: String,
    /// The position of the fleet or agent in the call, such as `fleets[2].requests[17]`.
    path: String,
    status: Status,
}

impl Refused {
    fn new(fleet: impl ToString, agent: impl ToString, status: Status) -> Self {
        let (fleet, agent) = (fleet.to_string(), agent.to_string());
        Self { fleet, agent, path: String::new(), status }
    }

    /// Converts a rejection by the state, which may name an agent or a fleet.
    fn by_state(rejection: &Rejection) -> Self {
        let status = from_rejection(rejection);
        match rejection {
            Rejection::AgentExists(id)
            | Rejection::AgentDeleting(id)
            | Rejection::AgentNamedTwice(id)
            | Rejection::NoPlaceAfterLoss { agent: id, .. } => {
                Self::new(&id.fleet, &id.agent, status)
            }
            Rejection::FleetExists(fleet)
            | Rejection::FleetUnknown(fleet)
            | Rejection::Fleet(fleet, _) => Self::new(fleet, "", status),
            _ => Self::new("", "", status),
        }
    }

    /// Returns the error for a call that reports only its first refusal.
    pub(super) fn into_status(self) -> Status {
        let (kind, subject) = match (self.fleet.as_str(), self.agent.as_str()) {
            ("", _) => return self.status,
            (fleet, "") => ("fleet", format!("{fleet:.60}")),
            (fleet, agent) => ("agent", format!("{fleet:.60}/{agent:.60}")),
        };
        Part { kind, subject: &subject, path: &self.path }.refused(&self.status)
    }

    fn shown(self) -> Refusal {
        let field = metadata(&self.status, "field").unwrap_or_default();
        let message = self.status.message();
        let message = message.strip_prefix(&format!("{field}: ")).unwrap_or(message).to_owned();
        Refusal {
            fleet_id: self.fleet,
            agent_id: self.agent,
            code: self.status.code().into(),
            reason: reason(&self.status).unwrap_or_default(),
            message,
            field,
        }
    }
}

/// Refuses a call with more fleets or agents than a call may have.
pub(super) fn check_count(fleets: &[PlannedFleet]) -> Result<(), Status> {
    let refuse = |count: usize, most: usize, what: &str| {
        let why = format!("at most {most} {what} a call");
        Err(invalid_field("LIMIT_REACHED", "fleets", &count.to_string(), why))
    };
    if fleets.len() > limits::AGENTS_PER_CALL_MAX {
        return refuse(fleets.len(), limits::AGENTS_PER_CALL_MAX, "fleets");
    }
    let agents: usize = fleets.iter().map(|fleet| fleet.requests.len()).sum();
    if agents > limits::AGENTS_PER_PLAN_MAX {
        return refuse(agents, limits::AGENTS_PER_PLAN_MAX, "agents");
    }
    Ok(())
}

/// Checks a command for a caller who first gives the existing fleets these `defaults`.
fn check_planned(
    state: &State,
    op: &CreateAll,
    defaults: &BTreeMap<FleetName, FleetDefaults>,
) -> Result<(), Rejection> {
    op.fleets
        .iter()
        .try_for_each(|it| check_allowed(state, &Operation::CreateFleet(it.clone())))?;
    if !fleet_control::proposer::is_by_admin() {
        fleet_core::commands::check_port_share(state, &Operation::CreateAll(op.clone()))?;
        // A provisioner's new fleets count together. An update may yet give the others bounds.
        let fleets = Operation::CreateAll(CreateAll { agents: Vec::new(), ..op.clone() });
        check_allowed(state, &fleets)?;
    }
    if op.agents.iter().any(|(fleet, _)| state.suspension(fleet).is_some()) {
        fleet_core::commands::check_not_suspended(state, &Operation::CreateAll(op.clone()))?;
    }
    // An update that states no bounds keeps the present bounds.
    let bounded = defaults.iter().filter(|(_, it)| it.models.bounds.is_some());
    op.check_with(state, bounded.map(|(name, it)| (name, &it.models)).collect())
}

/// Returns the reasons why a command is refused.
///
/// These are the errors of single agents. If each agent could be created alone, the result is the
/// reason why they cannot be created together.
fn all_refusals(state: &State, op: &CreateAll, refusal: &Rejection) -> Vec<Refused> {
    let alone = |(fleet, draft): (&FleetName, &AgentDraft)| {
        let one = std::iter::once((fleet, slice::from_ref(draft)));
        let admission = Admission::Overcommit;
        let admitted = check_drafts(state, one, admission)
            .and_then(|()| LossCheck::new(state).admit(std::iter::once((fleet, draft)), admission));
        let refusal = admitted.err()?;
        Some(Refused::new(fleet, &draft.name, from_rejection(&refusal)))
    };
    let refused: Vec<Refused> = drafts(op).filter_map(alone).collect();
    if refused.is_empty() { vec![Refused::by_state(refusal)] } else { refused }
}

impl Api {
    /// Reads the fleets of a call. Faulty fleets and agents are left out, and returned as refusals.
    ///
    /// `exists` says whether a fleet of the name exists already, so that the call only adds agents
    /// to it.
    pub(super) fn read_fleets(
        &self,
        fleets: Vec<PlannedFleet>,
        exists: impl Fn(&FleetName, &PlannedFleet) -> bool,
    ) -> (ParsedFleets, Vec<Refused>) {
        let mut parsed = ParsedFleets::default();
        let mut refused = Vec::new();
        let mut unpacked_left: usize = fleet_types::limits::CALL_UNPACKED_BYTES_MAX;
        for (index, mut planned) in fleets.into_iter().enumerate() {
            let path = format!("fleets[{index}]");
            let id = planned.fleet_id.clone();
            let name = id.parse().map_err(|e| invalid_field("INVALID_NAME", "fleet_id", &id, e));
            let made = name.and_then(|name: FleetName| {
                let fleet = planned.fleet.as_mut().filter(|fleet| **fleet != Fleet::default());
                let agents = of_requests(&mut planned.requests);
                let bundles = self.receive_files_within(&name, fleet, agents, &mut unpacked_left);
                parsed.bundles.push(bundles?);
                if exists(&name, &planned) {
                    let stated = planned.fleet.take().filter(|fleet| *fleet != Fleet::default());
                    if let Some(fleet) = stated {
                        // The caller changes the fleet first, so that the agents get its new
                        // settings.
                        return Ok((name.clone(), self.creation(name, fleet)?.1));
                    }
                    let defaults = self.raft.read(|state| FleetDefaults::of(state, &name));
                    return Ok((name, defaults.unwrap_or_default()));
                }
                let fleet = planned.fleet.take().unwrap_or_default();
                let (create, defaults) = self.creation(name.clone(), fleet)?;
                parsed.new.push(self.adopting(create, planned.adopt));
                Ok((name, defaults))
            });
            // Check the agents of a faulty fleet, too, so that the caller learns of all errors at
            // once.
            let (name, defaults) = match made {
                Ok((name, defaults)) => (Some(name), defaults),
                Err(status) => {
                    let path = path.clone();
                    refused.push(Refused { path, ..Refused::new(&id, "", status) });
                    (None, FleetDefaults::default())
                }
            };
            let mut agents = Vec::with_capacity(planned.requests.len());
            for (index, request) in planned.requests.iter().enumerate() {
                let wanted = self.parse_one(name.as_ref(), request, &defaults).and_then(|wanted| {
                    self.check_versions(std::iter::once(&wanted.spec)).map(|()| wanted)
                });
                match wanted {
                    Ok(wanted) => agents.push(wanted),
                    Err(status) => {
                        let path = format!("{path}.requests[{index}]");
                        let refusal = Refused::new(&id, &request.agent_id, status);
                        refused.push(Refused { path, ..refusal });
                    }
                }
            }
            parsed.defaults.extend(name.clone().map(|name| (name, defaults)));
            parsed.agents.extend(name.map(|name| (name, agents)));
        }
        (parsed, refused)
    }

    /// Returns the agents that would be created, in the order of the requests, or the reasons for a
    /// refusal.
    pub(super) async fn plan(
        &self,
        request: PlanAgentsRequest,
    ) -> Result<PlanAgentsResponse, Status> {
        check_count(&request.fleets)?;
        self.store.linearize().await?;
        let admission = admission(request.allow_overcommit);
        let is_there = |name: &FleetName, _: &PlannedFleet| {
            self.raft.read(|state| state.fleets().contains_key(name))
        };
        let (mut parsed, mut refused) = self.read_fleets(request.fleets, is_there);
        let review = self.review(parsed.stated()).await;
        let mut warnings: Vec<String> = review.warnings();
        warnings.extend(self.raft.read(|state| parsed.unserved_routes(state)));
        let defaults: BTreeMap<FleetName, FleetDefaults> = std::mem::take(&mut parsed.defaults);
        let mistakes = review.refusals.into_iter();
        refused.extend(mistakes.map(|(id, status)| Refused::new(id.fleet, id.agent, status)));
        let mut slowest_loss = None;
        let agents = self.raft.read(|state| {
            let op = parsed.place(&mut Planner::beside_moves(state), admission);
            slowest_loss = self.slowest_loss(state, drafts(&op).map(|(_, draft)| draft));
            if op.fleets.is_empty() && op.agents.is_empty() {
                return Vec::new();
            }
            let planned = drafts(&op).filter_map(|(fleet, draft)| {
                let id: AgentId = AgentId { fleet: fleet.clone(), agent: draft.name.clone() };
                Some((id, &draft.spec, defaults.get(fleet)?))
            });
            warnings.extend(self.tuning_warnings(state, planned));
            let is_planned =
                |node: &&fleet_core::Node| drafts(&op).any(|(_, it)| it.node == Some(node.id));
            warnings.extend(
                state
                    .nodes()
                    .values()
                    .filter(|node| {
                        node.report.as_ref().is_some_and(fleet_core::NodeReport::is_short_of_disk)
                    })
                    .filter(is_planned)
                    .map(|node| fleet_proto::node_report::low_disk_warning(node.name.as_str())),
            );
            let admitted = check_planned(state, &op, &defaults)
                .and_then(|()| LossCheck::new(state).admit(drafts(&op), admission));
            if let Err(refusal) = admitted {
                refused.extend(all_refusals(state, &op, &refusal));
            }
            let agents = drafts(&op).map(|(fleet, it)| planned_agent(state, fleet, it)).collect();
            if let Err(refusal) = self.proposer.check_readable(&Operation::CreateAll(op)) {
                refused.push(Refused::new("", "", refusal));
            }
            agents
        });
        if refused.is_empty() {
            return Ok(PlanAgentsResponse { agents, refusals: Vec::new(), slowest_loss, warnings });
        }
        if !request.list_refusals {
            return Err(first(refused));
        }
        let refusals = refused.into_iter().map(Refused::shown).collect();
        Ok(PlanAgentsResponse { refusals, ..PlanAgentsResponse::default() })
    }
}

/// Returns the error for a call that reports only its first refusal.
pub(super) fn first(refused: Vec<Refused>) -> Status {
    let first = refused.into_iter().next();
    first.map_or_else(|| Status::internal("refused without a reason"), Refused::into_status)
}
