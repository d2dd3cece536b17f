//! Creates agents of one fleet, or shows what a call would create.
//!
//! Nodes are chosen while the log entry is built, on the state at that moment. A dry run plans in
//! the same way, and commits nothing.

use std::slice;

use fleet_control::proposer::Build;
use fleet_core::{
    Admission, AgentDraft, CreateAgents, HomeMode, Operation, PendingReason, State, check_create,
    scheduler::{loss_check::LossCheck, planner::Planner},
    why_pending,
};
use fleet_proto::{
    convert::api as convert,
    error::{from_rejection, invalid_field},
    resource,
    v1::{Agent, BatchCreateAgentsRequest, CreateAgentRequest, FormerPlacement, Placement, agent},
};
use fleet_types::{AgentId, FleetName, limits};
use prost::Message;
use tonic::{Code, Status};

use super::{
    find_all, heirs,
    parse::{ParsedAgent, clear_output_fields},
    versions::choose_versions,
};
use crate::{Api, files::of_requests, fleet::FleetDefaults};

/// The options of a call that creates agents.
struct CreateOptions<'a> {
    /// The caller's idempotency key.
    key: Option<fleet_core::Request>,
    /// The size of the call in bytes.
    bytes: usize,
    /// The position of the requests in the call; see [`Api::parse_all`].
    path: &'a str,
    allow_overcommit: bool,
    validate_only: bool,
}

pub(super) const fn admission(allow_overcommit: bool) -> Admission {
    if allow_overcommit { Admission::Overcommit } else { Admission::SurviveLoss }
}

/// Returns whether a call was carried out before.
pub(super) fn is_repeated(state: &State, request: Option<&fleet_core::Request>) -> bool {
    let known = request.and_then(|request| state.requests().get(&request.id));
    known.zip(request).is_some_and(|(known, request)| known.fingerprint == request.fingerprint)
}

/// Chooses a version and a node for each new agent of a fleet.
pub(super) fn place_new(
    planner: &mut Planner<'_>,
    fleet: &FleetName,
    mut agents: Vec<ParsedAgent>,
) -> Vec<AgentDraft> {
    choose_versions(planner.state(), fleet, &mut agents);
    let named: Vec<_> = agents.iter().map(|wanted| (&wanted.name, &wanted.spec)).collect();
    let nodes = planner.choose_new(fleet, &named);
    let draft =
        |(ParsedAgent { name, spec, desired }, node)| AgentDraft { name, spec, desired, node };
    agents.into_iter().zip(nodes).map(draft).collect()
}

/// Returns an agent as a call would create it.
pub(super) fn planned_agent(state: &State, fleet: &FleetName, draft: &AgentDraft) -> Agent {
    let id = AgentId { fleet: fleet.clone(), agent: draft.name.clone() };
    // Clients take a former placement on another node for a HOME that stays behind.
    let follows = draft.spec.wants.home.mode() != HomeMode::Local;
    let home = state.home_of(&id).filter(|_| !follows);
    let called = |id| state.nodes().get(&id).map_or_else(String::new, |node| node.name.to_string());
    let placement = draft.node.map(|id| Placement {
        node: format!("nodes/{id}"),
        node_display_name: called(id),
        ..Placement::default()
    });
    let why = || match why_pending(state, fleet, &draft.spec) {
        PendingReason::RoomKept => {
            "no node has room for it besides the agents before it and those that are moving".into()
        }
        reason => convert::pending(reason, &draft.spec),
    };
    Agent {
        name: resource::agent(&id),
        spec: Some(convert::agent_spec(&draft.spec)),
        state: match placement {
            Some(_) => agent::State::Unspecified.into(),
            None => agent::State::Pending.into(),
        },
        desired_state: convert::desired_state(draft.desired).into(),
        state_message: if placement.is_some() { String::new() } else { why() },
        former_placement: home.map(|id| FormerPlacement {
            node: format!("nodes/{id}"),
            node_display_name: called(id),
            generation: 0,
        }),
        placement,
        ..Agent::default()
    }
}

impl Api {
    /// Returns the defaults that a fleet gives its agents; empty when there is no such fleet.
    async fn fleet_defaults(&self, fleet: &FleetName) -> Result<FleetDefaults, Status> {
        let defaults = self.store.read_to_commit(|state| FleetDefaults::of(state, fleet)).await?;
        Ok(defaults.unwrap_or_default())
    }

    async fn create(
        &self,
        fleet: FleetName,
        defaults: &FleetDefaults,
        requests: &mut [CreateAgentRequest],
        options: CreateOptions<'_>,
    ) -> Result<Vec<Agent>, Status> {
        let (bytes, most) = (options.bytes, limits::MESSAGE_BYTES_MAX);
        if bytes > most {
            let why = format!("the call has {bytes} bytes, but may have at most {most}");
            return Err(invalid_field("LIMIT_REACHED", "requests", &bytes.to_string(), why));
        }
        let bundles = self.receive_files(&fleet, None, of_requests(requests))?;
        let wanted = self.parse_all(options.path, &fleet, requests, defaults)?;
        self.check_versions(wanted.iter().map(|agent| &agent.spec))?;
        let bots = wanted.iter().filter(|it| it.spec.bot.is_some());
        let bots = bots.map(|it| it.stated(&fleet, defaults, &bundles)).collect();
        self.review(bots).await.into_result()?;
        let names: Vec<AgentId> = wanted
            .iter()
            .map(|w| AgentId { fleet: fleet.clone(), agent: w.name.clone() })
            .collect();
        let key = options.key;
        let admission = admission(options.allow_overcommit);
        let plan = move |planner: &mut Planner<'_>| {
            let agents = place_new(planner, &fleet, wanted);
            CreateAgents { fleet, agents, admission }
        };
        if options.validate_only {
            return Box::pin(self.dry_run(plan)).await;
        }
        // Rare steps are boxed, because each call would otherwise carry their state.
        if !bundles.is_empty() {
            Box::pin(self.store_bundles(bundles)).await?;
        }
        let request = key.clone();
        let copies = self.copies.clone();
        let build: Build = Box::new(move |draft| {
            let state = draft.planner.state();
            let mut op = plan(&mut draft.planner);
            // Check the room only for a new call that the state accepts. In all other cases the log
            // entry itself answers the call.
            if !is_repeated(state, request.as_ref()) && check_create(state, &op).is_ok() {
                let drafts = op.agents.iter().map(|draft| (&op.fleet, draft));
                draft.loss_check.admit(drafts, op.admission)?;
            }
            heirs::defer(&copies, state, &op.fleet, &mut op.agents);
            Ok(Operation::CreateAgents(op))
        });
        self.commit_new(key.clone(), bytes, build).await?;
        self.await_heirs(&names).await;
        // The entry is applied on this node, so no barrier is needed to see the agents.
        self.raft.read(|state| find_all(state, &names, key.as_ref()))
    }

    /// Commits a command that creates agents.
    pub(super) async fn commit_new(
        &self,
        key: Option<fleet_core::Request>,
        bytes: usize,
        build: Build,
    ) -> Result<(), Status> {
        let made = self.proposer.commit(key.clone(), bytes, build).await;
        if let Err(refusal) = made {
            // A new leader may refuse a repeated call for lack of room before it has applied the
            // entry that carried out the first call.
            let settled = refusal.code() != Code::ResourceExhausted;
            if settled
                || !Box::pin(self.store.read(|state| is_repeated(state, key.as_ref()))).await?
            {
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Returns the agents that a call would create. Each has a node, or the reason why there is
    /// none, and no ports yet.
    async fn dry_run(
        &self,
        plan: impl FnOnce(&mut Planner<'_>) -> CreateAgents,
    ) -> Result<Vec<Agent>, Status> {
        let planned = self.store.read(|state| {
            let op = plan(&mut Planner::beside_moves(state));
            let drafts = op.agents.iter().map(|draft| (&op.fleet, draft));
            check_create(state, &op)
                .and_then(|()| LossCheck::new(state).admit(drafts, op.admission))
                .map_err(|rejection| from_rejection(&rejection))?;
            let agents = op.agents.iter().map(|it| planned_agent(state, &op.fleet, it)).collect();
            self.proposer.check_readable(&Operation::CreateAgents(op)).map(|()| agents)
        });
        planned.await?
    }

    /// Creates one agent.
    pub(super) async fn create_one(
        &self,
        mut request: CreateAgentRequest,
    ) -> Result<Option<Box<Agent>>, Status> {
        clear_output_fields(&mut request);
        let fleet = resource::parse_fleet("parent", &request.parent)?;
        let defaults = self.fleet_defaults(&fleet).await?;
        let plain = || {
            let mut plain = request.clone();
            self.omit_defaults(&mut plain, &defaults);
            plain
        };
        let options = CreateOptions {
            key: self.key(&request.request_id, &request, plain)?,
            bytes: request.encoded_len(),
            path: "",
            allow_overcommit: request.allow_overcommit,
            validate_only: request.validate_only,
        };
        let agents = self.create(fleet, &defaults, slice::from_mut(&mut request), options).await?;
        Ok(agents.into_iter().next().map(Box::new))
    }

    /// Creates several agents of one fleet, or none.
    pub(super) async fn create_batch(
        &self,
        mut request: BatchCreateAgentsRequest,
    ) -> Result<Vec<Agent>, Status> {
        let fleet = resource::parse_fleet("parent", &request.parent)?;
        if request.requests.len() > limits::AGENTS_PER_CALL_MAX {
            let why = format!("at most {} agents a call", limits::AGENTS_PER_CALL_MAX);
            let value = request.requests.len().to_string();
            return Err(invalid_field("LIMIT_REACHED", "requests", &value, why));
        }
        let is_stray =
            |one: &CreateAgentRequest| !one.parent.is_empty() && one.parent != request.parent;
        if let Some(index) = request.requests.iter().position(is_stray) {
            let (field, stray) = (format!("requests[{index}].parent"), &request.requests[index]);
            let why = "differs from the parent of the batch";
            return Err(invalid_field("PARENT_MISMATCH", &field, &stray.parent, why));
        }
        for one in &mut request.requests {
            clear_output_fields(one);
            let (agent_id, agent) = (std::mem::take(&mut one.agent_id), one.agent.take());
            *one = CreateAgentRequest { agent_id, agent, ..CreateAgentRequest::default() };
        }
        let defaults = self.fleet_defaults(&fleet).await?;
        let plain = || {
            let mut plain = request.clone();
            plain.requests.iter_mut().for_each(|one| self.omit_defaults(one, &defaults));
            plain
        };
        let options = CreateOptions {
            key: self.key(&request.request_id, &request, plain)?,
            bytes: request.encoded_len(),
            path: "requests",
            allow_overcommit: request.allow_overcommit,
            validate_only: request.validate_only,
        };
        self.create(fleet, &defaults, &mut request.requests, options).await
    }
}
