//! Gives a node a lease.
//!
//! A restarted daemon whose agents still run keeps its epoch. Otherwise the node gets a new epoch;
//! its host registers only after all agents of earlier epochs have stopped, except for those of
//! classes that outlast their epoch and are still placed there. Agents can therefore keep their
//! placements in both cases.
//!
//! If the node reports that it can no longer stop strict agents in time, these agents are asked to
//! leave.

use alloc::{string::String, vec::Vec};

use fleet_types::{AgentClass, AgentId, Epoch, NodeId};

use crate::{
    commands::{Apply, Context, Outcome, agents::evict_agents},
    model::{Agent, Cause, CopyList, EventKind, HomeMode, NodeNews, NodeReport, NodeStatus},
    rejection::Rejection,
    rules::{
        RULES_OF_ALLOWED_HOSTS, RULES_OF_APPROVALS, RULES_OF_GRANTS, RULES_OF_IDLING,
        RULES_OF_NEWS, RULES_OF_RESTING, RULES_OF_WEBHOOKS,
    },
    state::{State, recovery::Certainty},
};

/// Gives a node a lease under a new epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterNode {
    /// The node.
    pub node: NodeId,
    /// Id of its data directory.
    pub storage: String,
    /// Epoch that agents still run under; none if no agent runs.
    pub held: Option<Epoch>,
    /// Report of the node about itself.
    pub report: NodeReport,
}

/// Checks the identity and the version of the node. A retry cannot change the result.
pub(crate) fn check(state: &State, op: &RegisterNode) -> Result<(), Rejection> {
    if state.require_node(op.node)?.storage != op.storage {
        return Err(Rejection::StorageMismatch(op.node));
    }
    // An older daemon would take every caller that another node forwards for an admin.
    let has_grants = !state.grants().is_empty() || state.certificates_ended().is_some();
    if has_grants && op.report.rules < RULES_OF_GRANTS {
        return Err(Rejection::TooOld(op.node));
    }
    // An older listener would let new webhooks overtake the stored webhooks.
    let stores = |agent: &Agent| !agent.spec.stored_paths.is_empty();
    if op.report.rules < RULES_OF_WEBHOOKS && state.agents().values().any(|it| stores(it)) {
        return Err(Rejection::TooOld(op.node));
    }
    // An older node has no proxy, and lets these agents ask its resolver through a Unix socket.
    let has_hosts = |agent: &Agent| agent.possible_specs().any(|it| it.allowed_hosts.is_some());
    if op.report.rules < RULES_OF_ALLOWED_HOSTS && state.agents().values().any(|it| has_hosts(it)) {
        return Err(Rejection::TooOld(op.node));
    }
    // An older host would neither let these agents rest, nor know the ports of their webhooks.
    let rests = |agent: &Agent| {
        agent.spec.idle.is_some() || agent.spec.wants.requests.resting_memory_bytes > 0
    };
    if op.report.rules < RULES_OF_IDLING && state.agents().values().any(|it| rests(it)) {
        return Err(Rejection::TooOld(op.node));
    }
    // An older host would run all of these agents at once, in the memory of a few.
    let stops = |agent: &Agent| agent.possible_specs().any(|it| it.uses_resting());
    if op.report.rules < RULES_OF_RESTING && state.agents().values().any(|it| stops(it)) {
        return Err(Rejection::TooOld(op.node));
    }
    // An older host would start these agents without their builds.
    let builds = |agent: &Agent| agent.possible_specs().any(|it| it.build.is_some());
    if op.report.rules < crate::rules::RULES_OF_BUILDS
        && state.agents().values().any(|it| builds(it))
    {
        return Err(Rejection::TooOld(op.node));
    }
    // An older host would call these tools without an approval.
    let confirms = |agent: &Agent| {
        let mut tools = agent.possible_specs().flat_map(|it| &it.bot).flat_map(|bot| &bot.tools);
        tools.any(|(_, it)| !it.confirm.is_empty())
    };
    if op.report.rules < RULES_OF_APPROVALS && state.agents().values().any(|it| confirms(it)) {
        return Err(Rejection::TooOld(op.node));
    }
    Ok(())
}

/// Corrects the lists of keepers for a node that has just registered.
fn revise_lists(state: &mut State, node: NodeId, keeps_lists: bool) {
    let named = |ids: &mut dyn Iterator<Item = &AgentId>, is_due: &dyn Fn(&CopyList) -> bool| {
        let agents = ids.filter_map(|id| state.agent(id));
        let due = agents.filter(|agent| agent.writes().list.as_ref().is_some_and(is_due));
        due.map(|agent| agent.id.clone()).collect::<Vec<AgentId>>()
    };
    let unkept = named(&mut state.placed_on(node), &|_| !keeps_lists);
    // The node may be back with the disk that it lacked, and an exact agent takes no copy.
    let is_exact = |agent: &Agent| agent.spec.wants.home.mode() == HomeMode::Exact;
    let waiting = state.unplaced().filter(|id| state.home_of(id) == Some(node));
    let waiting = waiting.filter(|id| state.agent(id).is_some_and(is_exact));
    let lost = named(&mut { waiting }, &|list| list.is_home_lost);
    for id in unkept {
        state.change_writes(&id, |writes| writes.list = None);
    }
    for id in lost {
        state.change_writes(&id, |writes| {
            writes.list.iter_mut().for_each(|it| it.is_home_lost = false)
        });
    }
}

impl Apply for RegisterNode {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let revision = context.revision;
        check(state, self)?;
        let mut node = state.require_node(self.node)?.clone();
        // A new epoch would keep the agents on a node that nobody can call.
        if node.is_revoked {
            return Err(Rejection::StaleEpoch { node: self.node, current: node.epoch });
        }
        let kept = match self.held {
            Some(held) if held != node.epoch || node.status != NodeStatus::Active => {
                return Err(Rejection::StaleEpoch { node: self.node, current: node.epoch });
            }
            held => held,
        };
        if !state.set_port_range(self.node, self.report.port_range) {
            return Err(Rejection::PortsInUse(self.node));
        }
        node.epoch = kept.unwrap_or(node.epoch.next());
        node.status = NodeStatus::Active;
        node.is_shut_down = false;
        let earlier = node.report.replace(self.report.clone());
        node.revision = revision;
        let epoch = node.epoch;
        let keeps_lists = node.keeps_lists();
        state.put_node(node);
        revise_lists(state, self.node, keeps_lists);
        state.account_for(self.node, Certainty::Ended, revision);
        let now = context.now();
        if context.rules >= RULES_OF_NEWS && earlier.is_some_and(|it| it.boot != self.report.boot) {
            state.record_event(now, Some(self.node), None, EventKind::NodeNews(NodeNews::Rebooted));
        }
        state.record_event(now, Some(self.node), None, EventKind::NodeRegistered { epoch });
        if !self.report.unfit.is_empty() {
            let agents = state.placed_on(self.node).filter_map(|id| state.agent(id));
            let strict = agents.filter(|agent| agent.spec.class == AgentClass::Strict);
            for agent in strict.map(|agent| agent.id.clone()).collect::<Vec<_>>() {
                evict_agents::evict(state, &agent, None, Cause::UnfitNode, now);
            }
        }
        Ok(Outcome::NodeRegistered { epoch })
    }
}
