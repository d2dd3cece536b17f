//! Creates agents and places them, all in one log entry.
//!
//! An agent that no node has room for is created nevertheless, and waits with the reason.

use alloc::{collections::BTreeSet, format, sync::Arc, vec::Vec};

use fleet_types::{
    AgentId, AgentName, FleetName, Generation, NodeId, Revision, Timestamp,
    limits::{AGENTS_MAX, AGENTS_PER_CALL_MAX, CONFIG_BYTES_MAX, PORT_BLOCK_MAX},
};

use crate::{
    capacity::Dimension,
    commands::{
        Admission, Apply, Context, Outcome,
        agents::admission,
        hosting::{bounds, host_names},
        replay::single_change,
    },
    model::{
        Agent, AgentSpec, ChangeState, CopyList, Desired, Evidence, HomeMode, Lifecycle, Rollout,
        Shared, Wants, Writes,
    },
    rejection::{Rejection, TaskRejection, amount_in_words},
    rules::{RULES_OF_COPY_LISTS, RULES_OF_DESCENT},
    state::State,
};

/// A new agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentDraft {
    /// Name within the fleet.
    pub name: AgentName,
    /// Specification of the agent.
    pub spec: AgentSpec,
    /// Says whether the agent starts at once.
    pub desired: Desired,
    /// Node that the leader chose; none if no node was eligible.
    pub node: Option<NodeId>,
}

/// Creates agents of one fleet, and places them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateAgents {
    /// Fleet of the agents.
    pub fleet: FleetName,
    /// The agents. The command creates all of them, or none.
    pub agents: Vec<AgentDraft>,
    /// Room that must exist for them.
    pub admission: Admission,
}

impl Apply for CreateAgents {
    fn min_rules(&self) -> u32 {
        let of_agents = self.agents.iter().map(|it| it.spec.min_rules());
        of_agents.fold(crate::rules::OLDEST_PEER, u32::max)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        check_all(state, self)?;
        make(state, context, &self.fleet, &self.agents)?;
        Ok(Outcome::Done(context.revision))
    }
}

/// Returns the key of the settings, and the files and variables, with which new agents begin. They
/// get nothing of a stopped change, because that change may be wrong.
fn first_settings(state: &mut State, name: &FleetName, context: Context) -> (Revision, Shared) {
    let Some(fleet) = state.fleets().get(name) else { return (Revision(0), Shared::default()) };
    let has_stopped = |change: &Rollout| change.state == ChangeState::Stopped;
    if single_change::applies(state, name, context) || !state.has_change(fleet, has_stopped) {
        return (fleet.config_revision, fleet.shared.clone());
    }
    let mut draft = state.draft(fleet);
    let first = state.fleet_without(fleet, has_stopped);
    let key = draft.key_of(first.settings);
    let drafted = draft.finish_keeping(key);
    state.store(drafted, context.now());
    (key, first.shared)
}

/// Returns the specification of the agent before `id` if it equals `spec`, and otherwise `spec`.
///
/// Numbered agents are mostly alike, and a specification is the largest part of an agent.
fn share_with_neighbour(state: &State, id: &AgentId, spec: AgentSpec) -> Arc<AgentSpec> {
    match state.agents().range(..id).next_back() {
        Some((_, neighbour)) if *neighbour.spec == spec => neighbour.spec.clone(),
        _ => Arc::new(spec),
    }
}

/// Creates checked agents of a fleet.
pub(crate) fn make(
    state: &mut State,
    context: Context,
    fleet: &FleetName,
    drafts: &[AgentDraft],
) -> Result<(), Rejection> {
    let Context { rules, at, revision } = context;
    let mut cluster = state.cluster().ok_or(Rejection::NoCluster)?.clone();
    let shared = state.fleets().get(fleet).map(|fleet| fleet.shared.clone()).unwrap_or_default();
    let (base, first_shared) = first_settings(state, fleet, context);
    for draft in drafts {
        let id = AgentId { fleet: fleet.clone(), agent: draft.name.clone() };
        let home = state.take_home(&id);
        let home_follows = draft.spec.wants.home.mode() != HomeMode::Local;
        let with_shared =
            |shared: &Shared| AgentSpec { shared: shared.clone(), ..draft.spec.clone() };
        let spec: Arc<AgentSpec> = share_with_neighbour(state, &id, with_shared(&first_shared));
        let agent = Agent {
            id,
            spec,
            desired: draft.desired,
            lifecycle: Lifecycle::Live,
            restarts: 0,
            uid: cluster.next_uid,
            generation: Generation(0),
            placement: None,
            pending: None,
            evidence: Evidence::First,
            streak: None,
            troubles: None,
            writes: (rules >= RULES_OF_COPY_LISTS)
                .then(|| Writes { list: Some(CopyList::default()), ..Writes::NONE }.into()),
            former: home.as_ref().map(|home| (home.node, Generation(0))),
            left: home.as_ref().map_or(Timestamp(0), |home| home.left),
            takes_any_home: false,
            replacement: None,
            inherits: home
                .map(|home| home.last)
                .filter(|_| rules >= RULES_OF_DESCENT && home_follows),
            asked: (shared != first_shared).then(|| Arc::new(with_shared(&shared))),
            before: None,
            edits: None,
            stated: Revision(0),
            rolled: Revision(0),
            upgraded: Timestamp(0),
            base,
            base_before: Revision(0),
            created: at,
            revision,
        };
        cluster.next_uid += 1;
        state.add_agent(agent, draft.node, context.now());
    }
    cluster.revision = revision;
    state.put_cluster(cluster);
    Ok(())
}

/// Returns the first reason why the agents cannot be created.
pub(crate) fn check_all(state: &State, op: &CreateAgents) -> Result<(), Rejection> {
    if !state.fleets().contains_key(&op.fleet) {
        return Err(Rejection::FleetUnknown(op.fleet.clone()));
    }
    if op.agents.is_empty() {
        return Err(Rejection::NoAgents);
    }
    if op.agents.len() > AGENTS_PER_CALL_MAX {
        return Err(Rejection::LimitReached { what: "agents a call", limit: AGENTS_PER_CALL_MAX });
    }
    check_drafts(state, core::iter::once((&op.fleet, op.agents.as_slice())), Admission::Unchecked)?;
    let new: Vec<&AgentDraft> = op.agents.iter().collect();
    bounds::check_new_agents(state, &op.fleet, &state.require_fleet(&op.fleet)?.models, &new)?;
    admission::check(state, op.agents.iter(), op.admission)
}

/// Returns the first reason why agents of several fleets cannot be created. Does not limit the
/// number of agents in a call.
pub(crate) fn check_drafts<'a>(
    state: &State,
    fleets: impl Iterator<Item = (&'a FleetName, &'a [AgentDraft])> + Clone,
    admission: Admission,
) -> Result<(), Rejection> {
    let drafts = fleets.clone().flat_map(|(_, drafts)| drafts);
    if state.agents().len() + drafts.clone().count() > AGENTS_MAX {
        return Err(Rejection::LimitReached { what: "agents", limit: AGENTS_MAX });
    }
    let mut names = BTreeSet::new();
    let mut claims = Vec::new();
    for (fleet, drafts) in fleets {
        for draft in drafts {
            check(draft)?;
            claims.extend(host_names::claims(fleet, &draft.name, &draft.spec));
            let id = AgentId { fleet: fleet.clone(), agent: draft.name.clone() };
            match state.agent(&id).map(|agent| agent.lifecycle) {
                Some(Lifecycle::Deleting) => return Err(Rejection::AgentDeleting(id)),
                Some(Lifecycle::Live) => return Err(Rejection::AgentExists(id)),
                None if state.has_leftovers(&id) => return Err(TaskRejection::Clearing(id).into()),
                None if !names.insert((fleet, &draft.name)) => {
                    return Err(Rejection::AgentNamedTwice(id));
                }
                None => {}
            }
        }
    }
    host_names::check(state, claims.into_iter())?;
    admission::check(state, drafts, admission)
}

fn check(draft: &AgentDraft) -> Result<(), Rejection> {
    check_block(draft.spec.ports)?;
    if draft.spec.config.len() > CONFIG_BYTES_MAX {
        return Err(Rejection::LimitReached { what: "bytes of config", limit: CONFIG_BYTES_MAX });
    }
    draft.spec.limits.check().map_err(Rejection::Limits)?;
    check_wants(&draft.spec.wants)?;
    let (requests, limits) = (draft.spec.wants.requests, &draft.spec.limits);
    for (of, asked, most) in [
        (Dimension::Memory, requests.memory_bytes, limits.memory_bytes),
        (Dimension::Cpu, requests.cpu_millis, limits.cpu_millis.into()),
    ] {
        if most > 0 && asked > most {
            let [asked, most] = [asked, most].map(|it| amount_in_words(of.name(), it));
            return Err(Rejection::Contradiction(format!(
                "agent {} asks for {asked} and may use {most}: lower its requests, which \
                 are its fleet's or its runtime's where it states none, or raise its limits",
                draft.name
            )));
        }
    }
    Ok(())
}

/// Refuses a number of ports that is not a valid block size.
pub(crate) fn check_block(ports: u16) -> Result<(), Rejection> {
    let possible = ports.is_power_of_two() && ports <= PORT_BLOCK_MAX;
    if possible { Ok(()) } else { Err(Rejection::BlockSize(ports)) }
}

/// Refuses placement wishes that contradict themselves, so that no node could ever match.
pub(crate) fn check_wants(wants: &Wants) -> Result<(), Rejection> {
    wants.requests.check().map_err(Rejection::Limits)?;
    if wants.spread_by.as_ref().is_some_and(|key| wants.node_labels.get(key).is_some()) {
        let why = "agents are spread by a label of which they ask for one value";
        return Err(Rejection::Contradiction(why.into()));
    }
    if let Some((version, oldest)) = wants.version.as_ref().zip(wants.runtime_version.as_ref())
        && !oldest.is_reached_by(version.as_str())
    {
        let why = format!(
            "it runs version {version} of its runtime, and asks for {oldest} or newer: state another \
             version, too"
        );
        return Err(Rejection::Contradiction(why));
    }
    Ok(())
}
