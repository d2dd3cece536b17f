//! Plans all moves that the leader begins by itself.
//!
//! # Problem
//! Sick nodes, failing agents, drains and the balance all want to move agents. With a plan each,
//! two of them would count on the same free room, or send one agent to two nodes.
//!
//! # Choice
//! The policies only make requests. [`plan`] serves them with one [`Planner`], in this order: sick
//! nodes, failing agents, drains, and the balance. The fence of a node is no move, and stays apart.
//!
//! # Guarantees
//! - An agent has at most one move, and all moves together fit their nodes.
//! - No agent goes to a node that may be lost.
//! - The balance moves nothing beside other moves, or while a moved agent fails.
//! - A stalled move does not count towards any pace. If its copy fails, the move gets only the room
//!   that is left, and does not hold the balance either.
//! - The plan names each other request that waits, with the reason.

use alloc::{collections::BTreeSet, vec::Vec};

use fleet_types::{AgentId, Generation, NodeId, Timestamp, limits::EVICTIONS_MAX};

use crate::{
    commands::{EvictAgents, Eviction},
    model::{Agent, Cause, Lifecycle},
    scheduler::{
        drain,
        planner::Planner,
        preparation::{Obstacle, Preparations},
        rebalance::{self, Arriving, Progress, eviction, is_leaving, may_receive},
    },
    state::State,
};

/// The nodes to which an agent may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The best node.
    Any,
    /// This node unless something speaks against it, and otherwise the best node.
    Prefers(NodeId),
    /// This node, or none.
    Only(NodeId),
}

/// The wish of a policy that an agent leaves its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The agent.
    pub agent: AgentId,
    /// The request lapses when the agent has another generation.
    pub generation: Generation,
    /// The nodes to which the agent may go.
    pub goal: Goal,
    /// The nodes to which it must not go.
    pub barred: Vec<NodeId>,
}

impl Request {
    pub(super) fn new(agent: &Agent, goal: Goal, barred: Vec<NodeId>) -> Self {
        Self { agent: agent.id.clone(), generation: agent.generation, goal, barred }
    }
}

/// All that the failures of agents ask of the plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    /// The agents that should try other nodes.
    pub requests: Vec<Request>,
    /// The agents that stay, because enough agents of their kind try other nodes.
    pub held_back: Vec<AgentId>,
    /// True while a move has failed and its node has no ban yet, so that no further agent follows.
    pub holds_balance: bool,
    /// The agents that the balance must not send back to where they failed.
    pub spared: BTreeSet<AgentId>,
}

/// The requests, and the leader's knowledge beyond the state.
pub struct Facts<'a> {
    /// The calendar time, for the deadlines of drains.
    pub now: Timestamp,
    /// Nodes that may be lost, and are not fenced yet.
    pub silent: &'a [NodeId],
    /// Returns the nodes that an agent's HOME may not reach, the worst first.
    pub doubtful: &'a dyn Fn(&Agent) -> Vec<NodeId>,
    /// The requests for the agents of sick nodes.
    pub sick: &'a [Request],
    /// The requests for failing agents.
    pub failures: &'a Failures,
    /// The agents that have left each node, and are not up elsewhere yet.
    pub arriving: &'a Arriving,
    /// The agents that have just moved quickly, each after a node whose drain may speed up.
    pub quick: &'a [(NodeId, AgentId)],
    /// The moves of the last plan that have not begun.
    pub preparations: &'a Preparations,
    /// The progress of the balance; none unless the balance is due.
    pub balance: Option<&'a Progress>,
}

impl<'a> Facts<'a> {
    /// Returns the facts of a cluster whose nodes and agents are well, without a balance.
    pub fn of_sound_cluster(now: Timestamp, arriving: &'a Arriving) -> Self {
        static NONE: Failures = Failures {
            requests: Vec::new(),
            held_back: Vec::new(),
            holds_balance: false,
            spared: BTreeSet::new(),
        };
        static UNPREPARED: Preparations = Preparations::new();
        Self {
            now,
            silent: &[],
            doubtful: &|_: &Agent| Vec::new(),
            sick: &[],
            failures: &NONE,
            arriving,
            quick: &[],
            preparations: &UNPREPARED,
            balance: None,
        }
    }
}

/// The reason why a move is not planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// No other node can take the agent.
    NoRoom,
    /// As many agents move already as may move at the same time.
    Pace,
    /// Other agents of its kind have failed at the same time, and try other nodes first.
    Incident,
}

/// The moves that may begin once their copies are current, and those that wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The moves, the most urgent first.
    pub moves: Vec<(Cause, Eviction)>,
    /// The stalled moves. The leader goes on preparing them, but only a later plan may begin them.
    pub stalled: Vec<(Cause, Eviction)>,
    /// The other requests.
    pub waits: Vec<(Cause, AgentId, Wait)>,
    /// True if the balance was due, and had its turn.
    pub has_balanced: bool,
}

impl Plan {
    /// Returns the commands that begin the moves.
    pub fn commands(&self) -> Vec<EvictAgents> {
        let of_causes = self.moves.chunk_by(|one, next| one.0 == next.0);
        let command = |moves: &[(Cause, Eviction)]| EvictAgents {
            agents: moves.iter().map(|it| it.1.clone()).collect(),
            cause: moves[0].0,
        };
        of_causes.flat_map(|moves| moves.chunks(EVICTIONS_MAX)).map(command).collect()
    }
}

/// A plan that is being made.
pub(super) struct Planning<'a> {
    planner: Planner<'a>,
    facts: &'a Facts<'a>,
    /// The uids of the agents that have a move.
    moved: BTreeSet<u32>,
    /// The uids of the agents that have a wait.
    waiting: BTreeSet<u32>,
    /// The requests whose copies fail, which choose their nodes after all others.
    postponed: Vec<(Cause, Request)>,
    plan: Plan,
}

impl Planning<'_> {
    /// Returns whether an agent has a move in this plan.
    pub(super) fn has_move(&self, agent: &Agent) -> bool {
        self.moved.contains(&agent.uid)
    }

    /// Returns whether an agent's move makes no progress.
    pub(super) fn is_stalled(&self, agent: &Agent) -> bool {
        self.facts.preparations.stall(&agent.id).is_some()
    }

    /// Adds a move. Without a node, the agent leaves even if it then has to wait for one.
    pub(super) fn add_move(&mut self, cause: Cause, agent: &Agent, to: Option<NodeId>) {
        self.moved.insert(agent.uid);
        if self.waiting.remove(&agent.uid) {
            self.plan.waits.retain(|(_, id, _)| *id != agent.id);
        }
        let is_stalled: bool = to.is_some() && self.is_stalled(agent);
        let moves = if is_stalled { &mut self.plan.stalled } else { &mut self.plan.moves };
        moves.push((cause, eviction(agent, to)));
    }

    /// Names a wait, unless a more urgent request for the agent waits already.
    pub(super) fn add_wait(&mut self, cause: Cause, agent: &Agent, why: Wait) {
        if self.waiting.insert(agent.uid) {
            self.plan.waits.push((cause, agent.id.clone(), why));
        }
    }

    /// Finds a node for an agent. Returns whether the agent has a move that counts towards the pace.
    pub(super) fn ask(
        &mut self,
        cause: Cause,
        agent: &Agent,
        goal: Goal,
        barred: &[NodeId],
    ) -> bool {
        if self.facts.preparations.stall(&agent.id) == Some(Obstacle::FailingCopy) {
            self.postponed.push((cause, Request::new(agent, goal, barred.to_vec())));
            return false;
        }
        self.find_node(cause, agent, goal, barred);
        self.has_move(agent) && !self.is_stalled(agent)
    }

    fn find_node(&mut self, cause: Cause, agent: &Agent, goal: Goal, barred: &[NodeId]) {
        let barred: Vec<NodeId> = [barred, self.facts.silent].concat();
        let doubtful: Vec<NodeId> = (self.facts.doubtful)(agent);
        // Another node would begin its copy anew, so a slightly better rank is no reason to change.
        let is_sound = |to: &NodeId| self.planner.state().nodes().get(to).is_some_and(may_receive);
        let prepared: Option<NodeId> =
            self.facts.preparations.next_node(&agent.id).filter(is_sound);
        let goal: Goal = prepared.filter(|_| goal == Goal::Any).map_or(goal, Goal::Prefers);
        let mut take = |to: NodeId| !barred.contains(&to) && self.planner.take_as_member(to, agent);
        let chosen: Option<NodeId> = match goal {
            Goal::Only(to) => take(to).then_some(to),
            Goal::Prefers(to) if !doubtful.contains(&to) && take(to) => Some(to),
            _ => self.planner.choose_avoiding(agent, &barred, &doubtful),
        };
        match chosen {
            Some(_) => self.add_move(cause, agent, chosen),
            None => self.add_wait(cause, agent, Wait::NoRoom),
        }
    }

    fn serve_postponed(&mut self) {
        let state: &State = self.planner.state();
        let preparations = self.facts.preparations;
        self.postponed.sort_by_key(|(_, request)| preparations.turn(&request.agent));
        for (cause, Request { agent, goal, barred, .. }) in core::mem::take(&mut self.postponed) {
            if let Some(agent) = state.agent(&agent).filter(|it| !self.has_move(it)) {
                self.find_node(cause, agent, goal, &barred);
            }
        }
    }

    fn serve(&mut self, cause: Cause, requests: &[Request]) {
        let state: &State = self.planner.state();
        let moves_max: usize = self.plan.moves.len() + EVICTIONS_MAX;
        for Request { agent, generation, goal, barred } in requests {
            // The policies have their own loops, so a request may be a moment old.
            let Some(agent) = state.agent(agent).filter(|it| it.generation == *generation) else {
                continue;
            };
            let Some(placement) = &agent.placement else { continue };
            if is_leaving(agent) || agent.lifecycle != Lifecycle::Live || self.has_move(agent) {
                continue;
            }
            if self.plan.moves.len() < moves_max || self.is_stalled(agent) {
                self.ask(cause, agent, *goal, &[barred, &[placement.node][..]].concat());
            } else {
                self.add_wait(cause, agent, Wait::Pace);
            }
        }
    }
}

/// Returns the moves that are due.
pub fn plan(state: &State, facts: &Facts<'_>) -> Plan {
    let mut planning = Planning {
        planner: Planner::beside_moves(state),
        facts,
        moved: BTreeSet::new(),
        waiting: BTreeSet::new(),
        postponed: Vec::new(),
        plan: Plan::default(),
    };
    // A deadline is an operator's order, which no other move may delay by its wait for a copy.
    drain::end_overdue(&mut planning, state, facts.now);
    planning.serve(Cause::SickNode, facts.sick);
    planning.serve(Cause::Failure, &facts.failures.requests);
    drain::ask_for_moves(&mut planning, state, facts);
    let has_moves: bool = !planning.plan.moves.is_empty() || !planning.plan.stalled.is_empty();
    planning.serve_postponed();
    for agent in facts.failures.held_back.iter().filter_map(|id| state.agent(id)) {
        if !planning.has_move(agent) && !is_leaving(agent) {
            planning.add_wait(Cause::Failure, agent, Wait::Incident);
        }
    }
    let mut plan: Plan = planning.plan;
    let is_free: bool = !has_moves && !facts.failures.holds_balance;
    if let Some(progress) = facts.balance.filter(|_| is_free) {
        let mut skipped: BTreeSet<AgentId> = &progress.skipped | &facts.failures.spared;
        skipped.extend(plan.stalled.iter().map(|(_, it)| it.agent.clone()));
        let progress = Progress { skipped, has_begun: progress.has_begun };
        let moves = rebalance::automatic(state, facts.arriving, &progress).map(|it| it.agents);
        let is_heard = |it: &Eviction| it.to.is_none_or(|to| !facts.silent.contains(&to));
        let moves = moves.into_iter().flatten().filter(is_heard);
        plan.moves.extend(moves.map(|it| (Cause::Rebalance, it)));
        plan.has_balanced = true;
    }
    plan
}
