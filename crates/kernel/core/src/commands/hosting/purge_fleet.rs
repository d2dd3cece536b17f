//! Deletes a fleet, and erases everything of its name except the sums for the bill.
//!
//! [`PurgeFleet`] ends all access at once. The leader then proposes [`ContinuePurge`] until nothing
//! is left, so that each log entry stays small and a purge needs no caller to finish. The name
//! stays locked until every node has confirmed, so that no node has to tell old files from new
//! files.
//!
//! An agent on a dead node may never confirm its stop. The purge then takes both stages early, and
//! leaves only the definitions of that agent and of the fleet. It takes both stages again once the
//! last agent is gone.

use alloc::vec::Vec;

use fleet_types::{AgentId, Epoch, FleetName, NodeId};

use crate::{
    commands::{Apply, Context, DeleteAgent, Operation, Outcome},
    model::{EventKind, LifeStep, NodeStatus, PurgeStage, Tenancy},
    rejection::{FleetRejection, Rejection},
    rules::{RULES_OF_BOUNDS, RULES_OF_EARLY_PURGES, RULES_OF_LIVES},
    state::State,
};

/// Most agents that one command deletes.
const AGENTS_MAX: usize = 100;

/// Begins the purge of a fleet, which may be deleted already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurgeFleet {
    /// The fleet.
    pub fleet: FleetName,
    /// Number of agents that the caller expects to lose. Any number suits a fleet without agents.
    pub agents: u32,
}

impl Apply for PurgeFleet {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let fleet: &FleetName = &self.fleet;
        let below_uid: u32 = state.cluster().ok_or(Rejection::NoCluster)?.next_uid;
        if state.is_purging(fleet) {
            return Ok(Outcome::Done(context.revision));
        }
        if let Some(node) = state.node_before_rules(RULES_OF_BOUNDS) {
            return Err(Rejection::TooOld(node));
        }
        if !state.has_trace_of(fleet) {
            return Err(Rejection::FleetUnknown(fleet.clone()));
        }
        let count: usize = state.live_agents(fleet).count();
        if count > 0 && count != self.agents as usize {
            return Err(FleetRejection::AgentCount(count).of(fleet));
        }
        let purge: u64 = state.next_purge_number(fleet);
        if context.rules >= RULES_OF_LIVES {
            state.note_ending(fleet, purge, context.revision);
        }
        state.end_access_of(fleet, purge, context.revision);
        let stage: PurgeStage = PurgeStage::Records;
        let mut known: Tenancy = state.tenancy_or_new(fleet);
        if let Some(purged) = state.fleets().get(fleet).filter(|_| context.rules >= RULES_OF_LIVES)
        {
            known.left_by = Some(purged.unique_id());
        }
        state.put_tenancy(Tenancy { stage, purge, below_uid, ..known });
        Ok(Outcome::Done(context.revision))
    }
}

/// Takes the next step of a purge, if a step is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContinuePurge {
    /// The fleet.
    pub fleet: FleetName,
}

impl ContinuePurge {
    /// Returns whether the command would change anything under these rules.
    pub fn is_due(state: &State, tenancy: &Tenancy, rules: u32) -> bool {
        let has_agents = state.fleet_agents(&tenancy.fleet).next().is_some();
        match tenancy.stage {
            PurgeStage::Idle => false,
            PurgeStage::Records if has_agents && rules >= RULES_OF_EARLY_PURGES => true,
            PurgeStage::Nodes if state.fleets().contains_key(&tenancy.fleet) => !has_agents,
            PurgeStage::Records => {
                state.live_agents(&tenancy.fleet).next().is_some()
                    || (!has_agents
                        && !state.agents_with_webhooks().any(|it| it.fleet == tenancy.fleet))
            }
            PurgeStage::Nodes => state.erasing_nodes(tenancy).next().is_none(),
        }
    }

    /// Returns whether all agents are deleted, and one of them stops on a node that is up.
    pub fn expects_stop(state: &State, fleet: &FleetName) -> bool {
        state.live_agents(fleet).next().is_none()
            && state.fleet_agents(fleet).any(|agent| !state.is_on_dead_node(agent))
    }

    /// Erases some records of a fleet without live agents. Returns whether all are erased that can
    /// be erased now.
    fn erase_records(&self, state: &mut State, context: Context) -> bool {
        let fleet: &FleetName = &self.fleet;
        if state.fleet_agents(fleet).next().is_some() {
            state.remove_bundles(fleet);
            return state.abandon_work_of(fleet, context.at)
                && state.erase_some_of(fleet, context.at) == 0;
        }
        // The newest event must stay, because the next serial number follows from it.
        let newest: Option<&AgentId> =
            state.events().values().next_back().and_then(|it| it.agent.as_ref());
        let is_own: bool = newest.is_some_and(|agent| agent.fleet == *fleet);
        if is_own || state.fleets().contains_key(fleet) {
            let purged: EventKind = EventKind::FleetPurged { fleet: fleet.clone() };
            state.record_event(context.now(), None, None, purged);
        }
        state.remove_fleet(fleet);
        state.remove_bundles(fleet);
        state.erase_some_of(fleet, context.at) == 0
            && state.archive_some_delegations(fleet, context.at) == 0
    }
}

impl Apply for ContinuePurge {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let fleet: &FleetName = &self.fleet;
        let mut tenancy: Tenancy = state.tenancy_or_new(fleet);
        if !Self::is_due(state, &tenancy, context.rules) {
            return Ok(Outcome::Done(context.revision));
        }
        let agents: Vec<AgentId> =
            state.live_agents(fleet).take(AGENTS_MAX).map(|it| it.id.clone()).collect();
        if !agents.is_empty() {
            for agent in agents {
                DeleteAgent { agent }.with_webhooks(state, context)?;
            }
        } else if tenancy.stage == PurgeStage::Nodes && state.fleets().contains_key(fleet) {
            tenancy.nodes.clear();
            state.put_tenancy(Tenancy { stage: PurgeStage::Records, ..tenancy });
        } else if tenancy.stage == PurgeStage::Nodes {
            if state.archive_some_usage(&mut tenancy) == 0 {
                state.announce(fleet, LifeStep::Purged, context.at);
                let Tenancy { purge, below_uid, billed_as, claim, endings, .. } = tenancy;
                let empty: Tenancy = Tenancy::new(fleet.clone());
                tenancy = Tenancy { purge, below_uid, billed_as, claim, endings, ..empty };
            }
            state.put_tenancy(tenancy);
        } else if self.erase_records(state, context) {
            let nodes = state.nodes().values().filter(|node| node.status != NodeStatus::Joining);
            let nodes = nodes.filter(|node| {
                node.status != NodeStatus::Fenced
                    || tenancy.absent_nodes.get(&node.id) != Some(&node.epoch)
            });
            tenancy.nodes = nodes.map(|node| node.id).collect();
            state.put_tenancy(Tenancy { stage: PurgeStage::Nodes, ..tenancy });
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Records that a node has erased the files and the counters of a purged fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmFleetPurged {
    /// Node that confirms.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// The fleet.
    pub fleet: FleetName,
    /// The [`Tenancy::below_uid`] that the node followed.
    pub below_uid: u32,
}

impl Apply for ConfirmFleetPurged {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        let mut tenancy: Tenancy = state.tenancy_or_new(&self.fleet);
        if tenancy.below_uid == self.below_uid && tenancy.nodes.remove(&self.node) {
            state.put_tenancy(tenancy);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Refuses an operation that would add to a fleet while the fleet is being purged.
///
/// # Errors
/// Returns the [`Rejection`] that names the fleet.
pub fn check_not_purging(state: &State, operation: &Operation) -> Result<(), Rejection> {
    let check = |fleet: &FleetName| match state.is_purging(fleet) {
        true => Err(FleetRejection::Purging.of(fleet)),
        false => Ok(()),
    };
    match operation {
        Operation::CreateFleet(op) => check(&op.fleet),
        Operation::CreateAgents(op) => check(&op.fleet),
        Operation::CreateAll(op) => {
            let new = op.fleets.iter().map(|it| &it.fleet);
            new.chain(op.agents.iter().map(|(fleet, _)| fleet)).try_for_each(check)
        }
        Operation::SetSecret(op) => check(&op.fleet),
        Operation::EditBot(op) => check(&op.agent.fleet),
        Operation::SetSuspension(op) => check(&op.fleet),
        Operation::CreateNotifier(op) => op.notifier.fleet.iter().try_for_each(check),
        Operation::StoreBundles(op) => op.bundles.iter().try_for_each(|it| check(&it.fleet)),
        Operation::CreateGrant(op) => op.grant.fleets.iter().try_for_each(check),
        _ => Ok(()),
    }
}
