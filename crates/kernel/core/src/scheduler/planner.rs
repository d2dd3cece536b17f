//! Chooses nodes for agents.
//!
//! # Problem
//! A node is eligible for an agent if it is open, has the requested version of the runtime and the
//! requested labels, and has enough ports, memory and processor time left. A strict agent also
//! needs a node that can stop it in time. Two anti-affine agents of a fleet never share a node.
//! Usually, many nodes are eligible.
//!
//! # Choice
//! The agent gets the eligible node with the lowest rank, see [`crate::capacity::rank`]. This is
//! the least loaded node, or for a small agent the node with the fewest small agents for its size.
//! If the agent is spread by a label, the values with the fewest agents of its fleet come first. A
//! node that is short of disk, sick or on probation, or that has its share of the agent's group,
//! gets the agent only if no other node is eligible. So does a node that is known to fail the
//! agent.
//!
//! Example: three nodes have 10 GiB each, and their agents request 5, 2 and 0 GiB. A new agent with
//! 4 GiB goes to the third node. The next one goes to the second, which now has the lowest load.
//!
//! # Guarantees
//! - Each chosen node is eligible in the state that the planner sees.
//! - Equal nodes stay balanced. If all nodes are eligible for all agents of a plan, and no group
//!   decides, the loads of two nodes differ afterwards by no more than before, or by the share of
//!   one agent. Their numbers of small agents differ by no more than before, or by one.
//! - Placed agents stay. Only [`crate::scheduler::rebalance`] moves them.
//! - The same state and the same agents give the same plan.
//! - Waiting agents choose by priority. No agent waits because a similar agent with a lower
//!   priority took its room.
//! - After the loss of a node, no other node gets more than twice its even share of the agents
//!   while another eligible node has room, because they all start at the same time.
//!
//! # Cost
//! The eligible nodes are an intersection of sets that the index maintains. The search compares 64
//! nodes at a time and skips most blocks by their lowest rank. It visits at most 157 blocks in the
//! largest allowed cluster. The number of agents does not matter.

use alloc::{borrow::Cow, collections::BTreeMap, string::String, vec::Vec};

use fleet_types::{AgentClass, AgentId, AgentName, FleetName, NodeId, RuntimeName};

use crate::{
    capacity::{Amounts, NodeCapacity, Order, Ranks, needed},
    constraints::{NodeConstraints, matches},
    index::{EMPTY, Levels, LoadBlock, NodeSet, WORD, load_blocks},
    model::{Agent, AgentSpec, Wants, accepts_agents},
    scheduler::groups::{Members, stem},
    state::{State, placing::is_restricted},
};

/// Chooses nodes for several agents, and counts its own choices as taken.
pub struct Planner<'a> {
    state: &'a State,
    without: Option<NodeId>,
    /// Capacities of the chosen nodes, without what this plan takes.
    rooms: BTreeMap<NodeId, NodeCapacity>,
    /// Load blocks that this plan changed, and the lowest ranks of all blocks.
    load_blocks: BTreeMap<usize, LoadBlock>,
    least: Cow<'a, [Ranks]>,
    fleets: BTreeMap<FleetName, OfFleet>,
    /// Set until room is reserved for moving agents. The inner value names an agent to leave out.
    keep: Option<Option<AgentId>>,
    /// Moving agents that have reserved room, each with its next node.
    expected: BTreeMap<AgentId, NodeId>,
    /// Kind of the last agent, because the next one is often similar.
    last: Option<Kind>,
    /// Number of agents after which a node counts as sated, the numbers so far, and the sated
    /// nodes.
    share: usize,
    given: BTreeMap<usize, usize>,
    sated: NodeSet,
    /// Groups by fleet and stem, with the members of this plan.
    groups: BTreeMap<(FleetName, String), Option<Members>>,
    /// Nodes that have their share of the group for which the planner is choosing.
    crowded: NodeSet,
}

/// Agents with the same eligible nodes, apart from the distribution of their fleets.
struct Kind {
    runtime: RuntimeName,
    ports: u16,
    wants: Wants,
    class: AgentClass,
    has_sandbox: bool,
    size: Amounts,
    order: Order,
    /// Nodes that match these agents.
    nodes: NodeSet,
}

/// Distribution of a fleet, including the agents of this plan.
#[derive(Default)]
struct OfFleet {
    /// Nodes that this plan chose for agents of the fleet.
    planned: Vec<NodeId>,
    anti_affine: NodeSet,
    /// Numbers of agents by label, for the labels that agents were spread by.
    spread: BTreeMap<String, Levels>,
}

impl Kind {
    fn is_of(&self, spec: &AgentSpec) -> bool {
        self.runtime == spec.runtime
            && self.ports == spec.ports
            && self.wants == spec.wants
            && self.size == needed(spec)
            && self.order == Order::of(spec)
            && self.class == spec.class
            && self.has_sandbox == spec.has_sandbox()
    }
}

impl<'a> Planner<'a> {
    /// Returns a planner for this state.
    pub fn new(state: &'a State) -> Self {
        Self {
            state,
            without: None,
            rooms: BTreeMap::new(),
            load_blocks: BTreeMap::new(),
            least: Cow::Borrowed(&state.index().least),
            fleets: BTreeMap::new(),
            keep: None,
            expected: BTreeMap::new(),
            last: None,
            share: usize::MAX,
            given: BTreeMap::new(),
            sated: NodeSet::default(),
            groups: BTreeMap::new(),
            crowded: NodeSet::default(),
        }
    }

    /// Returns a planner that reserves the room that moving agents were promised, because they stop
    /// only for that room.
    ///
    /// Plans for a loss do without this, because agents of a lost node have already stopped.
    pub fn beside_moves(state: &'a State) -> Self {
        Self { keep: Some(None), ..Self::new(state) }
    }

    /// Reserves room for moving agents, on the first choice.
    fn keep_for_moves(&mut self) {
        let Some(but_for) = self.keep.take() else { return };
        for agent in self.state.on_the_move().filter(|agent| Some(&agent.id) != but_for.as_ref()) {
            let next = agent.placement.as_ref().and_then(|placement| placement.next);
            if let Some(to) =
                next.filter(|to| self.take_if_suits(*to, &agent.id.fleet, &agent.spec))
            {
                self.expected.insert(agent.id.clone(), to);
            }
        }
    }

    /// Returns the next node of an agent that has stopped for a move: the promised node, or another
    /// one.
    pub fn arrive(&mut self, agent: &Agent) -> Option<NodeId> {
        self.keep_for_moves();
        let kept = self.expected.remove(&agent.id);
        kept.or_else(|| self.choose(&agent.id.fleet, &agent.spec))
    }

    /// Returns the state that the planner works on.
    pub fn state(&self) -> &'a State {
        self.state
    }

    /// Like [`Planner::beside_moves`], but for an agent that moves away from `node`.
    pub fn away_from(state: &'a State, node: NodeId, agent: &AgentId) -> Self {
        Self { keep: Some(Some(agent.clone())), ..Self::without(state, node) }
    }

    /// Like [`Planner::beside_moves`], but the planner does not choose `node`.
    pub(crate) fn beside_moves_from(state: &'a State, node: NodeId) -> Self {
        Self { without: Some(node), ..Self::beside_moves(state) }
    }

    /// Returns a planner that does not choose `node`.
    pub(crate) fn without(state: &'a State, node: NodeId) -> Self {
        Self { without: Some(node), ..Self::new(state) }
    }

    /// Returns a planner for the loss of `node` with this number of agents.
    ///
    /// All these agents start at the same time. No other node gets more than twice its even share
    /// while another eligible node has room, however empty it is.
    pub(crate) fn after_loss(state: &'a State, node: NodeId, agents: usize) -> Self {
        let open = state.index().open.len().saturating_sub(1).max(1);
        Self { share: 2 * agents.div_ceil(open), ..Self::without(state, node) }
    }

    /// Returns the node for an agent, or none if no node is eligible.
    pub fn choose(&mut self, fleet: &FleetName, spec: &AgentSpec) -> Option<NodeId> {
        self.keep_for_moves();
        let like_last = self.last.take().filter(|kind| kind.is_of(spec));
        let kind = like_last.unwrap_or_else(|| self.kind(spec));
        let position = self
            .first_preferred(&kind, fleet, spec)
            .or_else(|| self.first(&kind, &kind.nodes, fleet));
        self.last = Some(kind);
        let position = position?;
        if self.share < usize::MAX {
            let given = self.given.entry(position).or_default();
            *given += 1;
            if *given >= self.share {
                self.sated.insert(position);
            }
        }
        let found = self.state.index().node_at(position)?;
        self.take(found, fleet, spec);
        Some(found)
    }

    /// Like [`Planner::choose`], but keeps the agent apart from the other members of its group.
    pub fn choose_apart(&mut self, id: &AgentId, spec: &AgentSpec) -> Option<NodeId> {
        let Some(stem) = stem(id) else { return self.choose(&id.fleet, spec) };
        let index = self.state.index();
        let key = (id.fleet.clone(), String::from(stem));
        let known = self.groups.remove(&key);
        let mut members =
            known.unwrap_or_else(|| Members::find(self.state, &id.fleet, stem, self.without));
        if let Some(members) = &members {
            let full = members.full_nodes(self.state, index.open_size(self.without));
            self.crowded = full.into_iter().filter_map(|node| index.position_of(node)).collect();
        }
        let chosen = self.choose(&id.fleet, spec);
        self.crowded = NodeSet::default();
        if let Some((members, node)) = members.as_mut().zip(chosen) {
            members.add(node);
        }
        self.groups.insert(key, members);
        chosen
    }

    /// Like [`Planner::choose_apart`], but never chooses one of the `barred` nodes. Chooses one of
    /// the `doubtful` nodes only if no other node is eligible, and then as late in that list as
    /// possible.
    pub fn choose_avoiding(
        &mut self,
        agent: &Agent,
        barred: &[NodeId],
        doubtful: &[NodeId],
    ) -> Option<NodeId> {
        if barred.is_empty() && doubtful.is_empty() {
            return self.choose_apart(&agent.id, &agent.spec);
        }
        let chosen = (0..=doubtful.len()).rev().find_map(|count| {
            let mut kind = self.kind(&agent.spec);
            let left_out = barred.iter().chain(&doubtful[..count]);
            kind.nodes
                .subtract(&left_out.filter_map(|id| self.state.index().position_of(*id)).collect());
            self.last = Some(kind);
            self.choose_apart(&agent.id, &agent.spec)
        });
        self.last = None;
        chosen
    }

    /// Like [`Planner::take_if_suits`], but not for a node that is known to fail the agent.
    pub(crate) fn take_if_serves(
        &mut self,
        id: NodeId,
        fleet: &FleetName,
        spec: &AgentSpec,
    ) -> bool {
        !is_restricted(self.state, id, fleet, spec) && self.take_if_suits(id, fleet, spec)
    }

    /// Like [`Planner::take_if_serves`], and later members of the agent's group keep apart from it.
    pub(crate) fn take_as_member(&mut self, node: NodeId, agent: &Agent) -> bool {
        let (state, without, fleet) = (self.state, self.without, &agent.id.fleet);
        let is_taken: bool = self.take_if_serves(node, fleet, &agent.spec);
        if let Some(stem) = stem(&agent.id).filter(|_| is_taken) {
            let group = self.groups.entry((fleet.clone(), String::from(stem)));
            let members = group.or_insert_with(|| Members::find(state, fleet, stem, without));
            members.iter_mut().for_each(|members| members.add(node));
        }
        is_taken
    }

    /// Returns nodes for new agents of a fleet, in the order of the agents.
    ///
    /// If a deleted agent of the same name left a HOME, the new agent gets the node with that HOME,
    /// if possible. These agents choose first, so that no other agent takes their room.
    pub fn choose_new(
        &mut self,
        fleet: &FleetName,
        agents: &[(&AgentName, &AgentSpec)],
    ) -> Vec<Option<NodeId>> {
        let mut home = |(name, spec): &(&AgentName, &AgentSpec)| {
            let id = AgentId { fleet: fleet.clone(), agent: (*name).clone() };
            let home = self.state.home_of(&id).filter(|_| self.state.agent(&id).is_none())?;
            self.take_if_suits(home, fleet, spec).then_some(home)
        };
        let homes: Vec<Option<NodeId>> = agents.iter().map(&mut home).collect();
        let each = homes.into_iter().zip(agents);
        let id = |name: &AgentName| AgentId { fleet: fleet.clone(), agent: name.clone() };
        each.map(|(home, (name, spec))| home.or_else(|| self.choose_apart(&id(name), spec)))
            .collect()
    }

    /// Chooses a given node for an agent if the node is eligible. Returns whether it is.
    pub fn take_if_suits(&mut self, id: NodeId, fleet: &FleetName, spec: &AgentSpec) -> bool {
        self.keep_for_moves();
        let suits = self.is_one_for(id, spec.into())
            && !(spec.wants.distinct_nodes && self.is_close(id, fleet))
            && self.room(id).is_some_and(|room| room.lacks(spec).is_none());
        if suits {
            self.take(id, fleet, spec);
        }
        suits
    }

    fn room(&self, node: NodeId) -> Option<&NodeCapacity> {
        self.rooms.get(&node).or_else(|| self.state.room(node))
    }

    /// Returns whether an open node matches the constraints, whatever else runs on it.
    fn is_one_for(&self, id: NodeId, constraints: NodeConstraints<'_>) -> bool {
        let node = self.state.nodes().get(&id).filter(|node| accepts_agents(node));
        self.without != Some(id) && node.is_some_and(|node| matches(node, constraints))
    }

    /// Returns the open nodes that match an agent, whatever else runs on them.
    fn eligible(&self, spec: &AgentSpec) -> NodeSet {
        let mut nodes = self.state.index().eligible(spec.into());
        if let Some(position) = self.without.and_then(|id| self.state.index().position_of(id)) {
            nodes.remove(position);
        }
        nodes
    }

    /// Returns the nodes with an anti-affine agent of a fleet.
    fn anti_affine(&self, fleet: &FleetName) -> &NodeSet {
        let planned = self.fleets.get(fleet).map(|of_fleet| &of_fleet.anti_affine);
        planned.unwrap_or_else(|| self.state.index().distribution.anti_affine(fleet))
    }

    /// Returns whether a node has, or gets by this plan, an anti-affine agent of a fleet.
    fn is_close(&self, id: NodeId, fleet: &FleetName) -> bool {
        let position = self.state.index().position_of(id);
        position.is_some_and(|position| self.anti_affine(fleet).contains(position))
    }

    /// Records the choice of a node for an agent.
    fn take(&mut self, id: NodeId, fleet: &FleetName, spec: &AgentSpec) {
        let (state, index) = (self.state, self.state.index());
        let (Some(position), Some(room)) = (index.position_of(id), state.room(id)) else { return };
        let room = self.rooms.entry(id).or_insert_with(|| room.clone());
        room.take(spec);
        let word = position / WORD;
        let load_block =
            self.load_blocks.entry(word).or_insert_with(|| index.load_block(word).clone());
        self.least.to_mut()[word] = load_block.put(position % WORD, Some(room));
        let of_fleet = self.of_fleet(fleet);
        of_fleet.planned.push(id);
        if spec.wants.distinct_nodes {
            of_fleet.anti_affine.insert(position);
        }
        if let Some(node) = state.nodes().get(&id) {
            for (key, levels) in &mut of_fleet.spread {
                if let Some(value) = node.label(key) {
                    levels.recount(index.label_index.with(key, value), |agents| agents + 1);
                }
            }
        }
    }

    /// Returns the distribution of a fleet in this plan.
    fn of_fleet(&mut self, fleet: &FleetName) -> &mut OfFleet {
        if !self.fleets.contains_key(fleet) {
            let anti_affine = self.state.index().distribution.anti_affine(fleet).clone();
            self.fleets.insert(fleet.clone(), OfFleet { anti_affine, ..OfFleet::default() });
        }
        self.fleets.get_mut(fleet).expect("it is there now")
    }

    /// Returns the kind of an agent.
    fn kind(&self, spec: &AgentSpec) -> Kind {
        Kind {
            runtime: spec.runtime.clone(),
            ports: spec.ports,
            wants: spec.wants.clone(),
            class: spec.class,
            has_sandbox: spec.has_sandbox(),
            size: needed(spec),
            order: Order::of(spec),
            nodes: self.eligible(spec),
        }
    }

    /// Like [`Planner::first`] without the nodes that fail the agent, and if possible without the
    /// avoided nodes. Returns none if there are no such nodes.
    fn first_preferred(
        &mut self,
        kind: &Kind,
        fleet: &FleetName,
        spec: &AgentSpec,
    ) -> Option<usize> {
        let index = self.state.index();
        if index.avoided.is_empty() && index.restricted.is_empty() {
            return None;
        }
        let failing = index
            .nodes_of(index.restricted.clone())
            .filter(|id| is_restricted(self.state, *id, fleet, spec));
        let mut serving: NodeSet = kind.nodes.clone();
        serving.subtract(&failing.filter_map(|id| index.position_of(id)).collect());
        let mut trusted: NodeSet = serving.clone();
        trusted.subtract(&index.avoided);
        self.first(kind, &trusted, fleet).or_else(|| self.first(kind, &serving, fleet))
    }

    /// Returns the position of the best node in `among` for an agent of this kind and fleet.
    fn first(&mut self, kind: &Kind, among: &NodeSet, fleet: &FleetName) -> Option<usize> {
        let key = kind.wants.spread_by.as_ref();
        if let Some(key) = key.filter(|key| !self.is_counted(fleet, key)) {
            let levels = self.levels(fleet, key);
            self.of_fleet(fleet).spread.insert(key.clone(), levels);
        }
        let close = if kind.wants.distinct_nodes { self.anti_affine(fleet) } else { &EMPTY };
        let load_block = |word| {
            self.load_blocks.get(&word).unwrap_or_else(|| self.state.index().load_block(word))
        };
        let of = |nodes, except: &NodeSet| {
            let wanted = (kind.order, kind.size);
            load_blocks::find_lowest_rank([among, nodes], except, wanted, &self.least, load_block)
        };
        let mut except = Cow::Borrowed(close);
        let avoids_some = !self.sated.is_empty() || !self.crowded.is_empty();
        if avoids_some {
            except.to_mut().join(&self.sated);
            except.to_mut().join(&self.crowded);
        }
        let first = |nodes| match of(nodes, &except) {
            None if avoids_some => of(nodes, close),
            found => found,
        };
        let levels = key.and_then(|key| self.fleets.get(fleet)?.spread.get(key));
        let mut levels = levels.into_iter().flat_map(Levels::nodes);
        // No node with the label has room. Another node is better than none.
        levels.find_map(first).or_else(|| first(among))
    }

    fn is_counted(&self, fleet: &FleetName, key: &str) -> bool {
        self.fleets.get(fleet).is_some_and(|of_fleet| of_fleet.spread.contains_key(key))
    }

    /// Returns the numbers of the fleet's agents under the values of a label. Agents on the
    /// left-out node do not count.
    fn levels(&self, fleet: &FleetName, key: &str) -> Levels {
        let (index, nodes) = (self.state.index(), self.state.nodes());
        let known = index.distribution.levels(fleet, key).cloned();
        let count = || index.distribution.counted(fleet, key, &index.label_index, nodes);
        let mut levels = known.unwrap_or_else(count);
        let mut recount = |id: NodeId, change: &dyn Fn(usize) -> usize| {
            if let Some(value) = nodes.get(&id).and_then(|node| node.label(key)) {
                levels.recount(index.label_index.with(key, value), change);
            }
        };
        if let Some(id) = self.without {
            recount(id, &|agents| agents - index.distribution.count(fleet, id));
        }
        let planned = self.fleets.get(fleet).into_iter().flat_map(|of_fleet| &of_fleet.planned);
        planned.for_each(|id| recount(*id, &|agents| agents + 1));
        levels.add_rest(index.label_index.with_key(key).clone());
        levels
    }
}
