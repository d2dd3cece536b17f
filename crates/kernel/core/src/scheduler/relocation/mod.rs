//! Asks for moves of agents that fail on their nodes, and learns from the results.
//!
//! # Problem
//! An agent can fail on one node and serve on another, for more causes than probes can cover. But
//! an agent's errors alone prove nothing about its node.
//!
//! # Choice
//! A move is an experiment. An agent that fails right after a move goes back. An agent that keeps
//! failing tries another node. Only if the agent then serves for longer than it ran before do the
//! nodes on which it failed get a ban for its kind. `record.rs` follows one agent, and counts its
//! crashes. This file decides.
//!
//! # Guarantees
//! - Only failing agents move, so no owner can move the agents of another.
//! - The agents of one fleet ban a node only for that fleet.
//! - Failing messages ban a node only after a reply on another node, or right after a move.
//! - A node gets no ban for failures that its sickness explains, or that other nodes had, too.
//! - A ban ends early if the agent that has caused it is deleted, or fails elsewhere, too.
//! - An outage of a service moves at most three agents of a kind.
//! - An agent that fails everywhere tries at most four other nodes soon, and then ever more rarely.
//! - The log has the beginning of each failure, so that a new leader goes on from there.

mod bans;
mod record;
mod service;

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentClass, AgentId, NodeId, Timestamp};

use self::record::{News, Record};
pub use self::service::Service;
use crate::{
    commands::{SetBans, TroubleNote},
    model::{
        Agent, AgentKind, Failure, Health, KeeperSetback, Node, NodeStatus, Phase, Search,
        Standing, Troubles,
    },
    restrictions::lacks_provider,
    rules::RULES_OF_CRASHES,
    scheduler::{
        healing::{check_mobile, check_policy},
        moves::{Failures, Goal, Request},
        rebalance::{is_leaving, is_movable},
    },
    state::{State, placing::is_restricted},
};

/// Most agents of one kind that look for a node because of the same incident.
const SEARCHES_MAX: usize = 3;
/// Failures or recoveries that are this close belong to one incident, in milliseconds.
const INCIDENT_MS: u64 = 600_000;
/// Smallest jump of the calendar against the steady clock that counts as a step, in milliseconds.
const STEP_MIN_MS: u64 = 2_000;

/// The leader's knowledge beyond the state.
pub struct Facts<'a> {
    /// The calendar time.
    pub now: Timestamp,
    /// The leader's steady clock, in milliseconds.
    pub steady_ms: u64,
    /// Time for which an agent must fail until it tries another node, in milliseconds.
    pub failing_ms: u64,
    /// Returns whether an agent serves now.
    pub service: &'a dyn Fn(&Agent) -> Service,
    /// Identifies the latest exit after which an agent's host has started the agent again.
    pub last_crash: &'a dyn Fn(&Agent) -> Option<Timestamp>,
    /// The setbacks that the log should have.
    pub setbacks: &'a BTreeMap<AgentId, Vec<KeeperSetback>>,
}

/// The decisions of one pass.
#[derive(Debug, Default)]
pub struct Decisions {
    /// The nodes whose bans change.
    pub bans: Vec<SetBans>,
    /// The agents whose stored troubles change. The log must have these notes before any move.
    pub notes: Vec<TroubleNote>,
    /// The requests to the planner.
    pub failures: Failures,
    /// True if time alone can soon change the decisions.
    pub is_waiting: bool,
}

/// The memory of a leader. A new leader finds the failures and the bans in the state.
#[derive(Default)]
pub struct Relocation {
    records: BTreeMap<u32, Record>,
    /// The last time at which an agent of each kind has recovered without a move.
    recovered_ms: BTreeMap<AgentKind, u64>,
    /// The calendar and the steady clock at the previous pass.
    clocks: Option<(Timestamp, u64)>,
    /// True if all voters can store crashes, the lengths of runs, and the witnesses of bans.
    stores_crashes: bool,
}

fn kind_of(agent: &Agent) -> AgentKind {
    AgentKind::of(&agent.id.fleet, &agent.spec)
}

/// Returns whether a node has been sick or lost during the search of a failing agent. That fault
/// explains the failure, and its probation ends much sooner than a ban would.
fn has_known_fault(node: &Node, search: &Search, now: Timestamp) -> bool {
    let health: &Health = &node.health;
    // A node that has long missed one provider still gets agents, so it needs its bans.
    let is_avoided: bool = health.phase == Phase::Sick && health.standing != Standing::Trusted;
    is_avoided || (search.began..=now).contains(&health.since)
}

fn may_move(state: &State, agent: &Agent, record: &Record) -> bool {
    let node = state.nodes().get(&record.node()).filter(|it| it.status == NodeStatus::Active);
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

/// Asks for the move of an agent with a damaged HOME to its keeper, if the rules allow that move.
pub fn to_keeper(state: &State, agent: &Agent, keeper: NodeId) -> Option<Request> {
    check_policy(state, state.nodes().get(&agent.placement.as_ref()?.node)?).ok()?;
    is_movable(agent).then(|| Request::new(agent, Goal::Only(keeper), Vec::new()))
}

/// Returns the request for an agent, unless no node is left that it could try.
fn request(state: &State, agent: &Agent, record: &Record) -> Option<Request> {
    let index = state.index();
    let fleet = state.fleets().get(&agent.id.fleet)?;
    let restricted = index.nodes_of(index.restricted.clone());
    let mut barred: Vec<NodeId> =
        restricted.filter(|id| lacks_provider(&state.nodes()[id], fleet, &agent.spec)).collect();
    barred.extend(record.tried().iter().chain([&record.node()]));
    index.nodes_of(index.eligible((&*agent.spec).into())).find(|node| !barred.contains(node))?;
    let back: Option<NodeId> = match record.service {
        Service::LacksHome(source) => Some(source),
        _ => agent.former.map(|(node, _)| node),
    };
    Some(Request::new(agent, back.map_or(Goal::Any, Goal::Prefers), barred))
}

/// Returns the note for an agent of which the log lacks something.
fn note(
    agent: &Agent,
    record: &Record,
    facts: &Facts<'_>,
    stores_crashes: bool,
) -> Option<TroubleNote> {
    let storable =
        |it: &Failure| Failure { ran_ms: if stores_crashes { it.ran_ms } else { 0 }, ..it.clone() };
    let troubles = Troubles {
        failure: record.to_store(facts).map(storable),
        setbacks: facts.setbacks.get(&agent.id).cloned().unwrap_or_default(),
        crashes: record.crashes.filter(|_| stores_crashes),
    };
    let is_stored: bool = troubles == *agent.troubles.as_deref().unwrap_or(&Troubles::default());
    let passed = record.has_passed_trial(agent).then_some(agent.generation);
    (passed.is_some() || !is_stored).then(|| TroubleNote {
        agent: agent.id.clone(),
        uid: agent.uid,
        passed,
        troubles,
    })
}

impl Relocation {
    /// Looks at all agents, and returns the requests, the notes and the bans that are due.
    pub fn pass(&mut self, state: &State, facts: &Facts<'_>) -> Decisions {
        self.follow_calendar(facts);
        self.stores_crashes = state.rules() >= RULES_OF_CRASHES;
        let mut decisions = Decisions::default();
        let mut earlier = core::mem::take(&mut self.records);
        let mut troubled: Vec<&Agent> = Vec::new();
        let mut cured: Vec<(&Agent, Search)> = Vec::new();
        for agent in state.agents().values() {
            let known: Option<Record> = earlier.remove(&agent.uid);
            let mut record: Record = known.unwrap_or_else(|| Record::resume(agent, facts));
            match record.note(agent, facts) {
                Some(News::RecoveredInPlace) => {
                    self.recovered_ms.insert(kind_of(agent), facts.steady_ms);
                }
                Some(News::FailedOnlyOn(search)) => cured.push((agent, search)),
                None => {}
            }
            if record.is_troubled() {
                troubled.push(agent);
            } else {
                decisions.add(agent, &record, facts, self.stores_crashes);
            }
            self.records.insert(agent.uid, record);
        }
        decisions.bans = self.change_bans(state, facts, cured, &troubled);
        self.ask_for_moves(state, facts, &troubled, &mut decisions.failures);
        for agent in troubled {
            decisions.add(agent, &self.records[&agent.uid], facts, self.stores_crashes);
        }
        decisions
    }

    /// Lets all times make the step that the calendar has made, so that their ages stay true.
    fn follow_calendar(&mut self, facts: &Facts<'_>) {
        let Some((then, then_ms)) = self.clocks.replace((facts.now, facts.steady_ms)) else {
            return;
        };
        let expected: Timestamp = then.plus_ms(facts.steady_ms.saturating_sub(then_ms));
        if expected.0.abs_diff(facts.now.0) >= STEP_MIN_MS {
            let step =
                |time: Timestamp| Timestamp(time.plus_ms(facts.now.0).0.saturating_sub(expected.0));
            self.records.values_mut().for_each(|record| record.set_times(step));
        }
    }

    fn ask_for_moves(
        &mut self,
        state: &State,
        facts: &Facts<'_>,
        troubled: &[&Agent],
        failures: &mut Failures,
    ) {
        let mut searches: BTreeMap<AgentKind, Vec<Timestamp>> = BTreeMap::new();
        for agent in troubled {
            let record: &Record = &self.records[&agent.uid];
            // A long proof must not keep the other agents on a broken node.
            let began = record.search_began().filter(|_| !record.serves_steadily(facts));
            searches.entry(kind_of(agent)).or_default().extend(began);
        }
        let ask = |agent: &&Agent| {
            let record = self.records.get_mut(&agent.uid)?;
            let has_evidence = matches!(record.service, Service::LacksHome(_) | Service::IsRefused)
                || is_restricted(state, record.node(), &agent.id.fleet, &agent.spec);
            let began: Timestamp =
                record.due_since(facts, has_evidence).filter(|_| may_move(state, agent, record))?;
            let others = searches.get_mut(&kind_of(agent))?;
            let is_new = record.search_began().is_none();
            let of_incident = others.iter().filter(|at| at.0.abs_diff(began.0) < INCIDENT_MS);
            let request: Request = request(state, agent, record)?;
            if is_new && !has_evidence && of_incident.count() >= SEARCHES_MAX {
                failures.held_back.push(request.agent);
                return None;
            }
            others.extend(is_new.then_some(began));
            record.begin_search(began);
            Some(request)
        };
        failures.requests = troubled.iter().filter_map(ask).collect();
    }

    /// Returns whether an `other` agent began to fail with one that now serves, but on a node that
    /// is not blamed. After an outage, a fresh process connects sooner than one that pauses.
    fn shares_outage(&self, facts: &Facts<'_>, other: &Agent, agent: &Agent, of: &Search) -> bool {
        let record: &Record = &self.records[&other.uid];
        record.failing_since().is_some_and(|at| at.0.abs_diff(of.began.0) < facts.failing_ms)
            && !of.blamed.contains(&record.node())
            && kind_of(other) == kind_of(agent)
    }

    fn change_bans(
        &mut self,
        state: &State,
        facts: &Facts<'_>,
        mut cured: Vec<(&Agent, Search)>,
        troubled: &[&Agent],
    ) -> Vec<SetBans> {
        // If other agents have recovered where they were, an outage has ended.
        self.recovered_ms.retain(|_, at_ms| facts.steady_ms - *at_ms < facts.failing_ms);
        cured.retain(|(agent, search)| {
            !self.recovered_ms.contains_key(&kind_of(agent))
                && !troubled.iter().any(|other| self.shares_outage(facts, other, agent, search))
        });
        let stands_by = |uid: u32| self.records.get(&uid).is_some_and(|it| !it.fails_again(facts));
        let stands_by: &dyn Fn(u32) -> bool = &stands_by;
        let stands_by = self.stores_crashes.then_some(stands_by);
        let change = |node: &Node| {
            let blames = |search: &Search| {
                search.blamed.contains(&node.id) && !has_known_fault(node, search, facts.now)
            };
            let failed = cured.iter().filter(|(_, search)| blames(search)).map(|(agent, _)| *agent);
            let set: SetBans = bans::renew(node, failed, stands_by, facts.now);
            (set.bans != node.health.bans || set.counts != node.health.ban_counts).then_some(set)
        };
        state.nodes().values().filter_map(change).collect()
    }
}

impl Decisions {
    fn add(&mut self, agent: &Agent, record: &Record, facts: &Facts<'_>, stores_crashes: bool) {
        self.failures.holds_balance |= record.holds_balance(facts);
        self.failures.spared.extend(record.has_fled().then(|| agent.id.clone()));
        self.is_waiting |= record.awaits_time(facts);
        self.notes.extend(note(agent, record, facts, stores_crashes));
    }
}
