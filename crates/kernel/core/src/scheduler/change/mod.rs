//! Decides which agents of a fleet get their new definitions next.
//!
//! # Problem
//! A new definition may be wrong. If all agents of a fleet got it at once, all of them would be
//! down.
//!
//! # Choice
//! One agent gets a change first. When that agent has passed its trial, a tenth of the fleet
//! follows at a time. An agent that ends or refuses gets its previous definition back, and the
//! change stops. An agent that takes a new configuration while it runs follows the same order,
//! because the configuration may be wrong, too.
//!
//! A trial starts an agent that rests without a process. Such an agent needs no trial once an agent
//! with the same edit has passed one.
//!
//! # Guarantees
//! - An agent gets only the parts of running changes, at the cost that `effects` has announced.
//! - All edits of a fleet share the limit of agents that may be down. New values of secrets have a
//!   limit of their own, so that they never wait for an edit.
//! - A change without progress stops after `Times::give_up_ms`, and says what it waited for.
//! - An agent keeps its definition until the build of the new one has succeeded.
//!
//! # Example
//! A fleet has 20 agents, and one agent gets a new command. That agent stays ready for 10 s, so two
//! more agents follow. Then the first agent ends, and gets its previous command back. The change
//! stops before it reaches the remaining 17 agents.
//!
//! `cost.rs` tells what a step costs, and `contents.rs` compares variables and files for it.
//! `watch.rs` judges trials, and `batch.rs` chooses agents.

mod batch;
mod contents;
mod cost;
mod watch;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    sync::Arc,
    vec::Vec,
};

use fleet_types::{NodeId, Revision, Timestamp};

pub use cost::{Effect, effects};
pub use watch::{Progress, Watch};

use self::{
    batch::{Batch, Halt, waits_for},
    contents::Contents,
    watch::Health,
};
use crate::{
    commands::{ChangeStep, Operation, RollAgents, SteerChange},
    model::{Agent, AgentSpec, ChangeState, Cost, Desired, Fleet, NodeStatus, Rollout},
    scheduler::planner::Planner,
    state::{
        State,
        fleet_draft::{Definition, FleetDraft},
    },
};

/// State of an agent with its present definition, as its host reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// There is no current report. The text says why.
    Unknown(String),
    /// The agent is not ready, or has not answered its new settings yet. The text says more.
    NotReady(String),
    /// The host no longer starts the agent, for this reason.
    Parked(String),
    /// The agent or its host refuses the definition, for this reason.
    Refused(String),
    /// The agent is ready, and fails messages that its previous version would have answered.
    Failing {
        /// The failures in words.
        why: String,
        /// True if the failures are many enough to be in the agent's condition.
        is_finding: bool,
    },
    /// The agent is ready.
    Ready,
    /// The agent is ready, and has confirmed the settings that it got while it ran.
    Taken,
}

/// An exit of an agent that nobody asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// Value of `Agent::rolled` at the exit; 0 if the host does not say it.
    pub definition: Revision,
    /// Time of the exit on the node's clock.
    pub at: Timestamp,
    /// Description of the exit.
    pub why: String,
}

/// Reason why a node lacks the result of a build. The words follow the agent's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unbuilt {
    /// The result is on its way.
    Awaited(String),
    /// The build has failed.
    Failed(String),
}

/// The leader's knowledge about agents beyond the replicated state.
pub trait Hosts {
    /// Returns the state of an agent.
    fn report(&self, agent: &Agent) -> Report;

    /// Returns the last exit of an agent on its node.
    fn last_exit(&self, agent: &Agent) -> Option<Exit>;

    /// Returns what another configuration or other secrets cost a running agent.
    fn reload_cost(&self, agent: &Agent, old: &Definition, new: &Definition) -> Cost;

    /// Returns whether the node `to` has a copy of an agent's HOME, or cannot make one.
    fn may_leave(&self, agent: &Agent, to: NodeId) -> bool;

    /// Asks `node` and the agent's keepers for the result of the build in `spec`. Returns none once
    /// the agent can get `spec`.
    fn request_build(
        &self,
        _agent: &Agent,
        _spec: &Arc<AgentSpec>,
        _node: NodeId,
    ) -> Option<Unbuilt> {
        None
    }

    /// Returns whether an agent is ready without a process.
    fn is_resting(&self, _agent: &Agent) -> bool {
        false
    }

    /// Returns the time that an agent states for its setup and its start, in milliseconds.
    fn extra_start_ms(&self, _agent: &Agent) -> u64 {
        0
    }

    /// Describes the work that an agent finishes before a change ends its process; none if the
    /// process may end now.
    fn awaited_work(&self, _agent: &Agent, _change: &Rollout) -> Option<String> {
        None
    }

    /// Describes the stored webhooks that a bot takes before a change closes their path; none if
    /// the path may close now.
    fn awaited_webhooks(&self, _agent: &Agent, _change: &Rollout) -> Option<String> {
        None
    }
}

/// The leader's clocks and timers.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// Time of day.
    pub now: Timestamp,
    /// Milliseconds on a clock that never jumps.
    pub steady_ms: u64,
    /// Time for which an agent must stay ready, unless its change states one.
    pub trial_ms: u64,
    /// Time for which a new value of a secret waits for further values that can join it.
    pub gather_ms: u64,
    /// Time without progress after which other changes no longer wait for a change.
    pub stall_ms: u64,
    /// Time without progress after which a change stops. For the same time after a failure, further
    /// agents that fail get their previous definitions back.
    pub give_up_ms: u64,
}

/// The agents of one unfinished change, by their positions in the draft.
#[derive(Default)]
struct Tally {
    /// Agents that lack parts of the change.
    waiting: Vec<usize>,
    /// Agents that have the change and have not passed their trial.
    unproven: Vec<(usize, Health)>,
    /// True if a running agent has passed its trial.
    has_first: bool,
    /// The running agents that have passed their trials.
    passed: BTreeSet<usize>,
}

/// Returns whether an agent has a node that can run it.
fn has_node(state: &State, agent: &Agent) -> bool {
    let node = agent.placement.as_ref().and_then(|placement| state.nodes().get(&placement.node));
    node.is_some_and(|node| node.status != NodeStatus::Fenced)
}

/// One look of the leader at a fleet.
struct Look<'a, H> {
    state: &'a State,
    fleet: &'a Fleet,
    draft: &'a FleetDraft<'a>,
    contents: &'a Contents<'a>,
    hosts: &'a H,
    times: &'a Times,
}

/// Returns the commands that the leader proposes next for the changes of a fleet, in their order.
pub fn next(
    state: &State,
    fleet: &Fleet,
    watch: &mut Watch,
    hosts: &impl Hosts,
    times: &Times,
) -> Vec<Operation> {
    let draft = &state.draft(fleet);
    let contents = &Contents::new(state, &fleet.name, &[]);
    let look = Look { state, fleet, draft, contents, hosts, times };
    watch.retain(|number| draft.rollouts.state_of(number) == ChangeState::Running);
    let tallies = look.tallies(watch);
    let stops = look.failures(&tallies);
    if !stops.is_empty() {
        // The other changes may have waited for the agents that recover now.
        watch.retain(|_| false);
        return stops;
    }
    look.advance(&tallies, watch)
}

impl<H: Hosts> Look<'_, H> {
    /// Returns the unfinished changes with their agents: new values of secrets first, and then the
    /// edits from the oldest.
    fn tallies(&self, watch: &mut Watch) -> Vec<(&Rollout, Tally)> {
        let unfinished = self.draft.rollouts.list.iter().filter(|it| it.is_unfinished());
        let mut tallies: BTreeMap<u64, (&Rollout, Tally)> =
            unfinished.map(|change| (change.number, (change, Tally::default()))).collect();
        for (position, agent) in self.draft.agents.iter().enumerate() {
            let awaited: BTreeSet<u64> = self.draft.pending(agent).iter().map(|it| it.1).collect();
            for number in awaited.union(&self.draft.trials(agent)) {
                let Some((change, tally)) = tallies.get_mut(number) else { continue };
                if awaited.contains(number) {
                    tally.waiting.push(position);
                    continue;
                }
                match watch.health(self.hosts, agent, change, self.times) {
                    Health::Well if agent.desired == Desired::Stopped => {}
                    Health::Well => {
                        tally.has_first = true;
                        tally.passed.insert(position);
                    }
                    health => tally.unproven.push((position, health)),
                }
            }
        }
        let mut tallies: Vec<_> = tallies.into_values().collect();
        tallies.sort_by_key(|(change, _)| !change.is_secret);
        tallies
    }

    fn steer(&self, change: &Rollout, step: ChangeStep) -> Operation {
        let has_failed = self.fleet.rollouts.is_some() && matches!(step, ChangeStep::Stop { .. });
        Operation::SteerChange(SteerChange {
            has_failed,
            ..SteerChange::of(self.fleet, change, step)
        })
    }

    /// Returns the command that stops a change and puts an agent back. An agent that `still_runs`
    /// is restarted only if the way back costs a restart.
    fn put_back(
        &self,
        change: &Rollout,
        position: usize,
        why: String,
        still_runs: bool,
    ) -> Operation {
        let agent: &Agent = &self.draft.agents[position];
        let present = self.draft.in_force(agent);
        let previous = self.draft.without_change(agent, change.number);
        let cost = cost::cost_in_place(self.contents, self.hosts, agent, &present, &previous);
        let goes_on = still_runs && cost < Cost::Restart;
        self.steer(change, ChangeStep::Stop { why, put_back: Some(agent.id.clone()), goes_on })
    }

    /// Returns the commands for agents that have failed their trials.
    ///
    /// If an agent tries several changes, the oldest edit gets the blame, and a new key last.
    fn failures(&self, tallies: &[(&Rollout, Tally)]) -> Vec<Operation> {
        let mut by_blame: Vec<_> = tallies.iter().collect();
        by_blame.sort_by_key(|(change, _)| change.is_secret);
        let (mut stops, mut blamed) = (Vec::new(), BTreeSet::new());
        for (change, tally) in by_blame {
            let is_running = change.state == ChangeState::Running;
            let is_recent = self.times.now.0.saturating_sub(change.ended.0) < self.times.give_up_ms;
            if !(is_running || change.has_failed && is_recent) {
                continue;
            }
            for (position, health) in &tally.unproven {
                let (Health::Failed(why) | Health::Refused(why)) = health else { continue };
                let agent: &Agent = &self.draft.agents[*position];
                let has_way_back = || {
                    self.draft.without_change(agent, change.number) != self.draft.in_force(agent)
                };
                if (is_running || has_way_back()) && blamed.insert(*position) {
                    let why = format!("agent {}: {why}", agent.id);
                    let still_runs = matches!(health, Health::Refused(_));
                    stops.push(self.put_back(change, *position, why, still_runs));
                }
            }
        }
        stops
    }

    /// Returns the commands that give further agents the running changes, and that end changes.
    fn advance(&self, tallies: &[(&Rollout, Tally)], watch: &mut Watch) -> Vec<Operation> {
        let mut batch = self.batch(tallies, watch);
        let mut operations = Vec::new();
        for (change, tally) in tallies {
            let is_complete = tally.waiting.is_empty() && tally.unproven.is_empty();
            if change.state == ChangeState::Stopped {
                let is_repaired = change.has_failed && is_complete;
                if is_repaired || is_complete && !self.draft.owns_anything(change.number) {
                    operations.push(self.steer(change, ChangeStep::End));
                }
            } else if is_complete {
                operations.push(self.steer(change, ChangeStep::End));
            } else {
                operations.extend(self.go_on(change, tally, &mut batch, watch));
            }
        }
        if !batch.rolled.is_empty() {
            operations.push(Operation::RollAgents(RollAgents { agents: batch.rolled }));
        }
        operations
    }

    fn batch(&self, tallies: &[(&Rollout, Tally)], watch: &Watch) -> Batch<'_, H> {
        let counts = |change: &Rollout| {
            change.state == ChangeState::Running
                && watch.stalled_ms(change.number) < self.times.stall_ms
        };
        let running = tallies.iter().filter(|(change, _)| counts(change));
        let unproven = running.flat_map(|(_, tally)| &tally.unproven);
        let unproven = unproven.filter(|(at, _)| has_node(self.state, &self.draft.agents[*at]));
        Batch {
            state: self.state,
            draft: self.draft,
            contents: self.contents,
            hosts: self.hosts,
            planner: Planner::beside_moves(self.state),
            is_numbered: self.fleet.rollouts.is_some(),
            down: unproven.clone().map(|(position, _)| *position).collect(),
            busy: unproven.map(|(position, _)| *position).collect(),
            chosen: BTreeSet::new(),
            rolled: Vec::new(),
        }
    }

    /// Adds the next agents of a running change to the batch. Returns the command that stops the
    /// change, if the change cannot go on.
    fn go_on(
        &self,
        change: &Rollout,
        tally: &Tally,
        batch: &mut Batch<'_, H>,
        watch: &mut Watch,
    ) -> Option<Operation> {
        let gathers = self.times.now.0.abs_diff(change.begun.0) < self.times.gather_ms;
        if change.is_secret && gathers {
            return None;
        }
        let left = match batch.choose(change, tally) {
            Ok(left) => left,
            Err(Halt::BuildFailed(why)) => {
                let step = ChangeStep::Stop { why, put_back: None, goes_on: true };
                return Some(self.steer(change, step));
            }
            Err(Halt::NoNode(position)) => {
                let agent = self.draft.agents[position].id.clone();
                let why = format!("no node suits agent {agent} with its new definition");
                let step = ChangeStep::Stop { why, put_back: Some(agent), goes_on: false };
                return Some(self.steer(change, step));
            }
        };
        let why = waits_for(self.draft, tally, &left);
        let counts = [tally.waiting.len(), tally.unproven.len()];
        let on_trial = tally.unproven.iter().map(|(position, _)| &self.draft.agents[*position]);
        let extra_ms = on_trial.map(|agent| self.hosts.extra_start_ms(agent)).max().unwrap_or(0);
        let stalled_ms =
            watch.note(change, counts, why.clone(), left.is_queued, extra_ms, self.times);
        // An agent that is ready at last may finish its trial.
        let mut healths = tally.unproven.iter().map(|(_, health)| health).peekable();
        let is_proving = healths.peek().is_some() && healths.all(|it| *it == Health::Proving);
        if stalled_ms < self.times.give_up_ms || is_proving {
            return None;
        }
        watch.retain(|_| false);
        let why = format!("no progress for {} s: {why}", stalled_ms / 1_000);
        // An agent without a report has not shown that its definition is bad.
        let is_at_fault = |(position, health): &&(usize, Health)| {
            let report = self.hosts.report(&self.draft.agents[*position]);
            *health != Health::Proving && !matches!(report, Report::Unknown(_))
        };
        Some(match tally.unproven.iter().find(is_at_fault) {
            Some((position, _)) => self.put_back(change, *position, why, false),
            None => self.steer(change, ChangeStep::Stop { why, put_back: None, goes_on: true }),
        })
    }
}
