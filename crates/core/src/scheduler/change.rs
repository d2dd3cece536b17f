//! Decides which agents get their new definitions next.
//!
//! # Problem
//! A new definition may be wrong. If all agents of a fleet got it at once, all of them would be
//! down.
//!
//! # Choice
//! One agent gets the new definition first. When it is well, a tenth of the fleet follows at a
//! time. An agent that does not get well has its previous definition back, and the change stops.
//! Agents that are down anyway come first, because the change may be their cure.
//!
//! An agent that takes a new configuration while it runs follows the same order, because the
//! configuration may be wrong, too.

use alloc::{format, string::String, vec::Vec};

use fleet_types::AgentId;

use crate::{
    capacity::asked,
    commands::{RolledAgent, change_fleet::wanted, roll_agents::waits_for_change},
    constraints::matches,
    model::{Agent, AgentSpec, Change, ChangeState, Cost, Desired, FieldCost, Fleet, NodeStatus},
    scheduler::planner::Planner,
    state::State,
};

/// Part of a fleet that may be down at the same time, unless the owner states a number.
const PART_AT_ONCE: usize = 10;

/// Health of an agent, as its host reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// The agent has been ready for a while, or is stopped as its owner wants.
    Well,
    /// The agent may become ready.
    Starting,
    /// The agent does not become ready, for this reason.
    Failed(String),
    /// The agent goes on with its previous configuration, because it refuses the new one for this
    /// reason.
    Refused(String),
}

/// Next step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Agents get their new definitions.
    Roll(Vec<RolledAgent>),
    /// An agent did not get well, so that it gets its previous definition back.
    PutBack {
        /// The agent.
        agent: AgentId,
        /// Reason, in words.
        why: String,
        /// True if the agent needs no restart for that.
        goes_on: bool,
    },
    /// All agents are well with their new definitions.
    End,
    /// The leader waits for agents.
    Wait,
}

/// Returns the cost of a new specification for an agent.
///
/// `has_new_config` says whether the fleet's configuration differs, too. `takes_live` says whether
/// the running agent can take the difference between its configurations.
pub fn cost(
    state: &State,
    agent: &Agent,
    new: &AgentSpec,
    has_new_config: bool,
    takes_live: impl FnOnce() -> bool,
) -> Cost {
    let old = &agent.spec;
    if let Some(placement) = &agent.placement
        && let Some(node) = state.nodes().get(&placement.node)
    {
        let room = state.room(placement.node).cloned().is_some_and(|mut room| {
            room.disown(old, placement.block);
            room.has(asked(new))
        });
        if !matches(node, new.into()) || !room {
            return Cost::Move;
        }
    }
    let must_read = has_new_config || has_difference(old, new, FieldCost::Reload);
    match (has_difference(old, new, FieldCost::Restart), must_read) {
        (false, false) => Cost::None,
        (false, true) if takes_live() => Cost::Live,
        _ => Cost::Restart,
    }
}

/// Returns whether a field with this cost differs between two specifications.
fn has_difference(old: &AgentSpec, new: &AgentSpec, cost: FieldCost) -> bool {
    old.differences(new).any(|(_, of_field)| of_field == cost)
}

/// Returns the fields that differ between two specifications, as paths of an update mask.
pub fn changed_fields(old: &AgentSpec, new: &AgentSpec) -> Vec<String> {
    let path = |name: &str| match name.starts_with("fleet.") {
        true => name.into(),
        false => format!("spec.{name}"),
    };
    old.differences(new).map(|(name, _)| path(name)).collect()
}

/// Returns whether an agent shows if its new definition is good. Other definitions, such as new
/// labels, concern the cluster alone.
pub fn is_test(agent: &Agent) -> bool {
    agent.before.as_ref().is_some_and(|before| {
        agent.base != agent.base_before
            || has_difference(before, &agent.spec, FieldCost::Reload)
            || has_difference(before, &agent.spec, FieldCost::Restart)
    })
}

/// Returns whether an agent has a node that can run it.
fn has_node(state: &State, agent: &Agent) -> bool {
    let node = agent.placement.as_ref().and_then(|placement| state.nodes().get(&placement.node));
    node.is_some_and(|node| node.status != NodeStatus::Fenced)
}

fn put_back(agent: &Agent, why: String, goes_on: bool) -> NextStep {
    NextStep::PutBack { agent: agent.id.clone(), why, goes_on }
}

/// Returns the next step of a running change; none if the fleet has none.
///
/// `takes_live` says whether a running agent can take the configuration that belongs to a new
/// specification.
pub fn next(
    state: &State,
    fleet: &Fleet,
    mut health: impl FnMut(&Agent) -> Health,
    takes_live: impl Fn(&Agent, &AgentSpec) -> bool,
) -> Option<NextStep> {
    let change: &Change = fleet.change.as_ref().filter(|it| it.state == ChangeState::Running)?;
    let (mut waiting, mut down, mut has_first) = (Vec::new(), 0, false);
    for agent in state.fleet_agents(&fleet.name) {
        let is_waiting = waits_for_change(fleet, agent);
        let health = health(agent);
        if !is_waiting && agent.rolled >= change.since {
            match health {
                Health::Starting => down += 1,
                _ if !is_test(agent) => {}
                Health::Failed(why) => return Some(put_back(agent, why, false)),
                Health::Refused(why) => return Some(put_back(agent, why, true)),
                Health::Well => has_first |= agent.desired == Desired::Running,
            }
        } else if is_waiting {
            waiting.push((health, agent));
        }
    }
    if waiting.is_empty() {
        return Some(if down == 0 { NextStep::End } else { NextStep::Wait });
    }
    let all = state.fleet_agents(&fleet.name).count();
    let most = match usize::from(change.at_once) {
        _ if !has_first => 1,
        0 => all.div_ceil(PART_AT_ONCE),
        most => most,
    };
    // Agents that are down already come first. Those without a node come last, because they would
    // show nothing and keep the others waiting.
    waiting.sort_by_key(|(health, agent)| (!has_node(state, agent), *health == Health::Well));
    let mut planner = Planner::beside_moves(state);
    let mut rolled = Vec::new();
    for (health, agent) in waiting {
        let new = wanted(agent);
        let has_new_config = agent.base != fleet.config_revision;
        let runs = agent.desired == Desired::Running;
        // Comparing configurations takes time, so do it only for agents that may follow now.
        if runs
            && down >= most
            && (has_new_config || has_difference(&agent.spec, new, FieldCost::Reload))
        {
            continue;
        }
        // A failed agent does not run, so it cannot take a new configuration without a restart.
        let takes_live = || !matches!(health, Health::Failed(_)) && takes_live(agent, new);
        let cost = cost(state, agent, new, has_new_config, takes_live);
        if runs && cost != Cost::None {
            if down >= most {
                continue;
            }
            down += 1;
        }
        // A stopped agent has its new definition at its next start.
        let cost = if runs || cost == Cost::Move { cost } else { Cost::None };
        let to = (cost == Cost::Move).then(|| planner.choose(&agent.id.fleet, new)).flatten();
        if cost == Cost::Move && to.is_none() {
            let why = format!("no node suits agent {} with its new definition", agent.id);
            return Some(put_back(agent, why, false));
        }
        rolled.push(RolledAgent { agent: agent.id.clone(), stated: agent.stated, cost, to });
    }
    Some(if rolled.is_empty() { NextStep::Wait } else { NextStep::Roll(rolled) })
}
