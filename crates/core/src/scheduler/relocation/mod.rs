//! Moves agents that fail on their nodes, whatever the cause, and learns from the results.
//!
//! # Problem
//! An agent can fail on one node and serve on another, for more causes than probes can cover. But
//! an agent's errors alone prove nothing about its node.
//!
//! # Choice
//! A move is an experiment. An agent that served before a move and fails after it goes back. An
//! agent that keeps failing tries another node. Only if the agent then serves do the nodes on which
//! it failed get a ban for its kind. `record.rs` follows one agent, and this file decides.
//!
//! # Guarantees
//! - Only failing agents move, so no owner can move the agents of another.
//! - The agents of one fleet ban a node only for that fleet.
//! - An outage of a service moves at most three agents of a runtime.
//! - An agent that fails everywhere tries at most four other nodes soon, and then ever more rarely.

mod record;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{AgentClass, FleetName, NodeId, RuntimeName, Timestamp};

pub use self::record::Service;
use self::record::{News, Record};
use crate::{
    commands::{Eviction, SetBans},
    model::{Agent, AgentKind, Ban, NodeStatus},
    restrictions::lacks_provider,
    scheduler::{
        healing::{check_mobile, check_policy},
        planner::Planner,
        rebalance::{eviction, is_leaving, is_movable},
    },
    state::{State, placing::is_restricted},
};

/// Most agents of one runtime that look for a node because of the same incident.
const SEARCHES_MAX: usize = 3;
/// Failures or recoveries that are this close belong to one incident, in milliseconds.
const INCIDENT_MS: u64 = 600_000;
/// Length of a first ban, in milliseconds. Each further one doubles it, up to 16 times.
const BAN_MS: u64 = 3_600_000;
const DOUBLINGS_MAX: u32 = 4;
/// Most bans of one node.
const BANS_MAX: usize = 64;

/// The leader's knowledge beyond the state.
pub struct Facts<'a> {
    /// The calendar time.
    pub now: Timestamp,
    /// The leader's steady clock, in milliseconds.
    pub steady_ms: u64,
    /// Time for which an agent must fail until it tries another node, in milliseconds.
    pub failing_ms: u64,
    /// Nodes that may be lost, and are not fenced yet.
    pub silent: &'a [NodeId],
    /// Returns whether an agent serves now.
    pub service: &'a dyn Fn(&Agent) -> Service,
    /// Returns the nodes that an agent's HOME may not reach, the worst first.
    pub doubtful: &'a dyn Fn(&Agent) -> Vec<NodeId>,
}

/// The decisions of one pass.
#[derive(Debug, Default)]
pub struct Decisions {
    /// Agents that move as soon as their next nodes have current copies.
    pub evictions: Vec<Eviction>,
    /// The nodes whose bans change.
    pub bans: Vec<SetBans>,
    /// True while a move has failed and its node has no ban yet, so that no further agent follows.
    pub holds_balance: bool,
    /// The uids of the agents that the balance must not send back to where they failed.
    pub spared: BTreeSet<u32>,
    /// True if time alone can soon change the decisions.
    pub is_waiting: bool,
}

/// The memory of a leader. A new leader begins to count again, and finds the bans in the state.
#[derive(Default)]
pub struct Relocation {
    records: BTreeMap<u32, Record>,
    /// The last time at which an agent of each kind has recovered without a move.
    recovered_ms: BTreeMap<AgentKind, u64>,
    /// The number of bans so far, and the end of the last one.
    bans: BTreeMap<(NodeId, AgentKind), (u32, Timestamp)>,
}

fn may_move(state: &State, agent: &Agent, record: &Record) -> bool {
    let node = state.nodes().get(&record.node).filter(|it| it.status == NodeStatus::Active);
    if matches!(record.service, Service::LacksHome(_)) {
        return node.is_some() && !is_leaving(agent);
    }
    // The trial of a change has its own way back.
    let is_changing = agent.edits.as_ref().is_some_and(|it| !it.on_trial.is_empty());
    is_movable(agent)
        && !is_changing
        && check_mobile(agent, AgentClass::Sticky).is_ok()
        && node.is_some_and(|it| check_policy(state, it).is_ok())
}

/// Returns the move of an agent with a damaged HOME to its keeper, if the rules allow that move.
pub fn to_keeper(state: &State, agent: &Agent, keeper: NodeId) -> Option<Eviction> {
    check_policy(state, state.nodes().get(&agent.placement.as_ref()?.node)?).ok()?;
    let may_go = is_movable(agent)
        && Planner::beside_moves(state).take_if_serves(keeper, &agent.id.fleet, &agent.spec);
    may_go.then(|| eviction(agent, Some(keeper)))
}

fn choose(
    planner: &mut Planner<'_>,
    facts: &Facts<'_>,
    agent: &Agent,
    record: &Record,
) -> Option<NodeId> {
    let state = planner.state();
    let fleet = state.fleets().get(&agent.id.fleet)?;
    let restricted = state.index().nodes_of(state.index().restricted.clone());
    let mut barred: Vec<NodeId> =
        restricted.filter(|id| lacks_provider(&state.nodes()[id], fleet, &agent.spec)).collect();
    barred.extend(facts.silent.iter().chain(record.tried()).chain([&record.node]));
    let doubtful = (facts.doubtful)(agent);
    let back = match record.service {
        Service::LacksHome(source) => Some(source),
        _ => agent.former.map(|(node, _)| node),
    };
    back.filter(|to| {
        !barred.contains(to)
            && !doubtful.contains(to)
            && planner.take_if_serves(*to, &fleet.name, &agent.spec)
    })
    .or_else(|| planner.choose_avoiding(agent, &barred, &doubtful))
}

impl Relocation {
    /// Looks at all agents, and returns the moves and the bans that are due.
    pub fn pass(&mut self, state: &State, facts: &Facts<'_>) -> Decisions {
        let mut decisions = Decisions::default();
        let mut earlier = core::mem::take(&mut self.records);
        let mut troubled: Vec<&Agent> = Vec::new();
        let mut blamed = Vec::new();
        for agent in state.agents().values() {
            let mut record =
                earlier.remove(&agent.uid).unwrap_or_else(|| Record::new(agent, facts.steady_ms));
            let kind = || AgentKind::of(&agent.id.fleet, &agent.spec);
            match record.note(agent, facts) {
                Some(News::RecoveredInPlace) => {
                    self.recovered_ms.extend([(kind(), facts.steady_ms)])
                }
                Some(News::FailedOnlyOn(nodes)) => {
                    blamed.extend(nodes.into_iter().map(|node| (node, &**agent)))
                }
                None => {}
            }
            troubled.extend(record.is_troubled().then_some(&**agent));
            decisions.holds_balance |= record.holds_balance(facts);
            decisions.is_waiting |= record.awaits_time(facts);
            self.records.insert(agent.uid, record);
        }
        decisions.bans = self.change_bans(state, facts, blamed);
        decisions.evictions = self.plan(state, facts, &troubled);
        decisions.spared =
            self.records.iter().filter(|(_, it)| it.has_fled()).map(|(uid, _)| *uid).collect();
        decisions
    }

    fn plan(&mut self, state: &State, facts: &Facts<'_>, troubled: &[&Agent]) -> Vec<Eviction> {
        let mut searches: BTreeMap<&RuntimeName, Vec<u64>> = BTreeMap::new();
        for agent in troubled {
            searches
                .entry(&agent.spec.runtime)
                .or_default()
                .extend(self.records[&agent.uid].search_began_ms());
        }
        let mut planner = Planner::beside_moves(state);
        let plan = |agent: &&Agent| {
            let record = self.records.get_mut(&agent.uid)?;

            let has_evidence = matches!(record.service, Service::LacksHome(_))
                || is_restricted(state, record.node, &agent.id.fleet, &agent.spec);
            let began_ms =
                record.due_since(facts, has_evidence).filter(|_| may_move(state, agent, record))?;
            let others = searches.get_mut(&agent.spec.runtime)?;
            let is_new = record.search_began_ms().is_none();
            let of_incident = others.iter().filter(|at| at.abs_diff(began_ms) < INCIDENT_MS);
            if is_new && !has_evidence && of_incident.count() >= SEARCHES_MAX {
                return None;
            }
            let to = choose(&mut planner, facts, agent, record)?;
            others.extend(is_new.then_some(began_ms));
            record.begin_search(began_ms);
            Some(eviction(agent, Some(to)))
        };
        troubled.iter().filter_map(plan).collect()
    }

    fn change_bans(
        &mut self,
        state: &State,
        facts: &Facts<'_>,
        mut blamed: Vec<(NodeId, &Agent)>,
    ) -> Vec<SetBans> {
        let longest_ms = BAN_MS << DOUBLINGS_MAX;
        self.bans.retain(|_, (_, until)| facts.now < until.plus_ms(longest_ms));
        // If other agents have recovered where they were, an outage has ended.
        self.recovered_ms.retain(|_, at_ms| facts.steady_ms - *at_ms < facts.failing_ms);
        let kind_of = |agent: &Agent| AgentKind::of(&agent.id.fleet, &agent.spec);
        blamed.retain(|(_, agent)| !self.recovered_ms.contains_key(&kind_of(agent)));
        let mut changes = Vec::new();
        for node in state.nodes().values() {
            let mut bans = node.health.bans.clone();
            bans.retain(|it| facts.now < it.until && it.until <= facts.now.plus_ms(longest_ms));
            for (_, agent) in blamed.iter().filter(|(id, _)| *id == node.id) {
                let fleet: &FleetName = &agent.id.fleet;
                if bans.len() >= BANS_MAX
                    || bans.iter().any(|it| it.kind.covers(fleet, &agent.spec))
                {
                    continue;
                }
                // An agent may fail by its own setup, so only a second fleet blames the node.
                let mut kind: AgentKind = kind_of(agent);
                if bans.iter().all(|it| it.kind.runtime != kind.runtime) {
                    kind.fleet = Some(fleet.clone());
                }
                let key: (NodeId, AgentKind) = (node.id, kind.clone());
                let count = self.bans.get(&key).map_or(0, |it| it.0).min(DOUBLINGS_MAX);
                let until = facts.now.plus_ms(BAN_MS << count);
                self.bans.insert(key, (count + 1, until));
                bans.push(Ban { kind, until });
            }
            changes.extend((bans != node.health.bans).then_some(SetBans { node: node.id, bans }));
        }
        changes
    }
}
