//! Answers questions about many nodes without a walk over all records.
//!
//! The index is derived from the records and never stored. The same records give the same index,
//! whatever their history.
//!
//! Read `node_set.rs` first: a set of nodes with one bit for each node. `labels.rs` and `fleets.rs`
//! keep such sets, and `load_blocks.rs` finds the least loaded node of a set.
//!
//! May import: `model`, `constraints`, `capacity`.

pub(crate) mod fleets;
pub(crate) mod labels;
pub(crate) mod load_blocks;
pub(crate) mod node_set;

pub(crate) use fleets::{FleetDistribution, Levels};
pub(crate) use labels::LabelIndex;
pub(crate) use load_blocks::LoadBlock;
pub(crate) use node_set::{EMPTY, NodeSet, WORD};

use alloc::{
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    string::String,
    vec::Vec,
};
use core::cmp::Reverse;

use fleet_types::{AgentId, FleetName, Labels, NodeId, PortBlock, PortRange, RuntimeName};

use crate::{
    capacity::{Amounts, CLOSED, NodeCapacity, Order, Ranks, Totals, limit},
    constraints::NodeConstraints,
    index::node_set::places,
    model::{
        Agent, AgentSpec, Node, NodeReport, NodeStatus, PlacementPolicy, Role, accepts_agents,
        is_trusted,
    },
};

/// Everything that is derived from nodes and agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// Capacities of the registered nodes.
    pub(crate) rooms: BTreeMap<NodeId, NodeCapacity>,
    /// Agents that are placed on each node.
    pub(crate) placed: BTreeMap<NodeId, BTreeSet<AgentId>>,
    /// Agents without a placement.
    pub(crate) unplaced: BTreeSet<AgentId>,
    /// Agents that must leave the node that they are placed on.
    pub(crate) leaving: BTreeSet<AgentId>,
    /// Sums over all agents and all open nodes.
    pub(crate) totals: Totals,
    /// Distribution of each fleet over nodes and labels.
    pub(crate) distribution: FleetDistribution,
    /// All nodes in ascending order. The position of a node in this list is its bit in a
    /// [`NodeSet`].
    nodes: Vec<NodeId>,
    /// Nodes that accept agents.
    pub(crate) open: NodeSet,
    /// Open nodes that cannot run strict agents.
    pub(crate) unfit: NodeSet,
    /// Open nodes that cannot confine the commands of guests.
    without_sandbox: NodeSet,
    /// Open nodes that are short of disk, sick or on probation. Only plans read this set.
    pub(crate) avoided: NodeSet,
    /// Open nodes that fail some agents. Only plans read this set.
    pub(crate) restricted: NodeSet,
    /// Open nodes by runtime and by the versions that they reported.
    runtimes: BTreeMap<RuntimeName, BTreeMap<String, NodeSet>>,
    /// Load and free resources of the open nodes, in blocks of 64.
    load_blocks: Vec<LoadBlock>,
    /// Lowest ranks of each load block.
    pub(crate) least: Vec<Ranks>,
    /// Nodes with agents, by the number of their agents.
    pub(crate) busy: BTreeSet<(usize, NodeId)>,
    /// Nodes that vote, or will vote once they have registered.
    pub(crate) voters: BTreeSet<NodeId>,
    /// Registered nodes that accept no agents now.
    pub(crate) closed: BTreeSet<NodeId>,
    /// Nodes whose lease has ended.
    pub(crate) fenced: BTreeSet<NodeId>,
    /// Registered nodes by their labels.
    pub(crate) label_index: LabelIndex,
    /// The agent of each host name. Commands let no two agents have the same name.
    pub(crate) host_names: BTreeMap<String, AgentId>,
}

impl Index {
    /// Returns the position of a node in the sets.
    pub(crate) fn position_of(&self, id: NodeId) -> Option<usize> {
        self.nodes.binary_search(&id).ok()
    }

    /// Returns the node at a position.
    pub(crate) fn node_at(&self, position: usize) -> Option<NodeId> {
        self.nodes.get(position).copied()
    }

    /// Returns the nodes of a set.
    pub(crate) fn nodes_of(&self, set: NodeSet) -> impl Iterator<Item = NodeId> {
        set.into_places().filter_map(|position| self.node_at(position))
    }

    /// Returns whether an open node has a runtime.
    pub(crate) fn has_runtime(&self, runtime: &RuntimeName) -> bool {
        self.runtimes.contains_key(runtime)
    }

    /// Returns the capacities of all open nodes.
    pub(crate) fn open_rooms(&self) -> impl Iterator<Item = &NodeCapacity> + Clone {
        let nodes = self.open.iter().filter_map(|position| self.node_at(position));
        nodes.filter_map(|id| self.rooms.get(&id))
    }

    /// Returns the sum of the sizes of all open nodes, apart from the node `without`.
    pub(crate) fn open_size(&self, without: Option<NodeId>) -> u64 {
        let left_out = without.filter(|id| !self.closed.contains(id));
        let left_out = left_out.and_then(|id| self.rooms.get(&id)).map_or(0, NodeCapacity::size);
        self.load_blocks.iter().map(|block| block.total_size).sum::<u64>() - left_out
    }

    /// Returns the capacities of some open nodes, beginning with the block of the least loaded
    /// node.
    pub(crate) fn rooms_of(&self, nodes: &NodeSet) -> impl Iterator<Item = &NodeCapacity> {
        let words = nodes.words().iter();
        let words = words.map(|(position, word)| {
            Reverse((self.least[*position][Order::Load as usize], *position, *word))
        });
        let mut words: BinaryHeap<_> = words.collect();
        let words = core::iter::from_fn(move || words.pop());
        let places = words.flat_map(|Reverse((_, position, word))| places((position, word)));
        places.filter_map(|position| self.rooms.get(&self.node_at(position)?))
    }

    /// Returns the load block for a word of a set.
    pub(crate) fn load_block(&self, word: usize) -> &LoadBlock {
        &self.load_blocks[word]
    }

    /// Returns the open nodes that match the constraints, whatever else runs on them.
    pub(crate) fn eligible(&self, constraints: NodeConstraints<'_>) -> NodeSet {
        let mut nodes = NodeSet::default();
        let versions = self.runtimes.get(constraints.runtime).into_iter().flatten();
        let versions = versions.filter(|(found, _)| constraints.accept_version(found));
        versions.for_each(|(_, having)| nodes.join(having));
        for (key, value) in constraints.labels.iter() {
            nodes.keep(self.label_index.with(key, value));
        }
        if constraints.strict {
            nodes.subtract(&self.unfit);
        }
        if constraints.sandbox {
            nodes.subtract(&self.without_sandbox);
        }
        nodes
    }

    /// Returns the least loaded node of a set that has these amounts left and is not in `except`.
    pub(crate) fn find_least_loaded(
        &self,
        nodes: &NodeSet,
        except: &NodeSet,
        size: Amounts,
    ) -> Option<NodeId> {
        let load_block = |word| self.load_block(word);
        self.node_at(load_blocks::find_lowest_rank(
            [nodes, nodes],
            except,
            (Order::Load, size),
            &self.least,
            load_block,
        )?)
    }

    /// Returns whether a node has an anti-affine agent of a fleet.
    pub(crate) fn is_close(&self, fleet: &FleetName, node: NodeId) -> bool {
        self.position_of(node)
            .is_some_and(|position| self.distribution.anti_affine(fleet).contains(position))
    }

    /// Adds a new agent without a placement.
    pub(crate) fn add_agent(
        &mut self,
        id: &AgentId,
        spec: &AgentSpec,
        nodes: &BTreeMap<NodeId, Node>,
    ) {
        self.totals.add_agent(&id.fleet, spec);
        self.distribution.add(&id.fleet, spec, &self.label_index, nodes);
        self.host_names.extend(spec.host_names.iter().map(|(name, _)| (name.clone(), id.clone())));
    }

    /// Removes an agent without a placement.
    pub(crate) fn remove_agent(&mut self, fleet: &FleetName, spec: &AgentSpec) {
        self.totals.remove_agent(fleet, spec);
        self.distribution.remove(fleet, spec);
        for (name, _) in &spec.host_names {
            self.host_names.remove(name);
        }
    }

    /// Adds or updates a node. `before` is its previous record.
    pub(crate) fn put_node(
        &mut self,
        before: Option<&Node>,
        node: &Node,
        policy: &PlacementPolicy,
    ) {
        // A new node has the largest number, because its number is its log index.
        let position = self.position_of(node.id).unwrap_or_else(|| {
            self.nodes.push(node.id);
            self.resize_load_blocks();
            self.nodes.len() - 1
        });
        let before = before.and_then(|before| before.report.as_ref());
        if let Some(report) = before {
            self.close(position, report);
        }
        self.relabel(position, before, node.report.as_ref());
        self.totals.put_node(node, policy);
        if node.role == Role::Voter {
            self.voters.insert(node.id);
        } else {
            self.voters.remove(&node.id);
        }
        if node.status == NodeStatus::Fenced {
            self.fenced.insert(node.id);
        } else {
            self.fenced.remove(&node.id);
        }
        let Some(report) = &node.report else { return };
        let bound = limit(report, policy);
        let room = self
            .rooms
            .entry(node.id)
            .or_insert_with(|| NodeCapacity::new(report.port_range, bound));
        room.set_limit(bound);
        if accepts_agents(node) {
            self.closed.remove(&node.id);
            self.open.insert(position);
            for (name, version) in report.all_runtimes() {
                let versions = self.runtimes.entry(name.clone()).or_default();
                versions.entry(version.into()).or_default().insert(position);
            }
            if report.is_short_of_disk() || !is_trusted(node) {
                self.avoided.insert(position);
            }
            if node.health.has_restrictions() {
                self.restricted.insert(position);
            }
            if !report.unfit.is_empty() {
                self.unfit.insert(position);
            }
            if !report.confines_guests() {
                self.without_sandbox.insert(position);
            }
            self.refresh_load(node.id);
        } else {
            self.closed.insert(node.id);
        }
    }

    /// Removes a node from the sets of open nodes.
    fn close(&mut self, position: usize, report: &NodeReport) {
        if !self.open.contains(position) {
            return;
        }
        self.open.remove(position);
        self.unfit.remove(position);
        self.without_sandbox.remove(position);
        self.avoided.remove(position);
        self.restricted.remove(position);
        for (name, version) in report.all_runtimes() {
            let Some(versions) = self.runtimes.get_mut(name) else { continue };
            if let Some(having) = versions.get_mut(version) {
                having.remove(position);
            }
            versions.retain(|_, having| !having.is_empty());
            if versions.is_empty() {
                self.runtimes.remove(name);
            }
        }
        self.update_load_block(position);
    }

    /// Updates the labels of a node.
    fn relabel(&mut self, position: usize, before: Option<&NodeReport>, now: Option<&NodeReport>) {
        let Some(id) = self.node_at(position) else { return };
        let none = Labels::default();
        let [before, now] = [before, now].map(|it| it.map_or(&none, |report| &report.labels));
        for (key, value) in before.iter().filter(|(key, value)| now.get(key) != Some(value)) {
            self.label_index.remove(key, value, position);
            let others = self.label_index.with(key, value);
            self.distribution.relabel(key, (id, position), others, false);
        }
        for (key, value) in now.iter().filter(|(key, value)| before.get(key) != Some(value)) {
            let others = self.label_index.with(key, value);
            self.distribution.relabel(key, (id, position), others, true);
            self.label_index.insert(key, value, position);
        }
    }

    /// Gives a node another port range. Returns false, and changes nothing, if a block of an agent
    /// in `owned` lies outside.
    ///
    /// The caller passes only those quarantined blocks in `kept` that lie inside the new range.
    pub(crate) fn set_port_range<'a>(
        &mut self,
        node: NodeId,
        range: PortRange,
        owned: impl Iterator<Item = &'a Agent>,
        kept: impl Iterator<Item = PortBlock>,
    ) -> bool {
        let limit = self.rooms.get(&node).map(NodeCapacity::limit).unwrap_or_default();
        let mut room = NodeCapacity::new(range, limit);
        let mut owned = owned.filter_map(|agent| Some((agent, agent.placement.as_ref()?.block)));
        let fits = owned.all(|(agent, block)| room.take_exactly(&agent.spec, block));
        if fits {
            for block in kept {
                room.keep_block(block);
            }
            self.rooms.insert(node, room);
        }
        fits
    }

    /// Frees a block of ports on a node.
    pub(crate) fn free_block(&mut self, node: NodeId, block: PortBlock) {
        if let Some(room) = self.rooms.get_mut(&node) {
            room.free_block(block);
            self.refresh_load(node);
        }
    }

    /// Forgets a node without agents.
    pub(crate) fn remove_node(&mut self, node: &Node) {
        let Some(position) = self.position_of(node.id) else { return };
        if let Some(report) = &node.report {
            self.close(position, report);
        }
        self.relabel(position, node.report.as_ref(), None);
        self.totals.remove_node(node.id);
        self.voters.remove(&node.id);
        self.closed.remove(&node.id);
        self.fenced.remove(&node.id);
        self.rooms.remove(&node.id);
        self.placed.remove(&node.id);
        self.nodes.remove(position);
        self.label_index.forget(position);
        self.distribution.forget(position);
        self.unfit.forget(position);
        self.without_sandbox.forget(position);
        self.avoided.forget(position);
        self.restricted.forget(position);
        self.open.forget(position);
        let versions = self.runtimes.values_mut().flat_map(BTreeMap::values_mut);
        versions.for_each(|having| having.forget(position));
        (self.load_blocks, self.least) = (Vec::new(), Vec::new());
        self.resize_load_blocks();
        for position in self.open.clone().into_places() {
            self.update_load_block(position);
        }
    }

    fn resize_load_blocks(&mut self) {
        let count = self.nodes.len().div_ceil(WORD);
        self.load_blocks.resize(count, LoadBlock::default());
        self.least.resize(count, [CLOSED; 2]);
    }

    /// Updates the load of a node after a change of its capacity.
    pub(crate) fn refresh_load(&mut self, id: NodeId) {
        if let Some(position) =
            self.position_of(id).filter(|position| self.open.contains(*position))
        {
            self.update_load_block(position);
        }
    }

    /// Copies the capacity of the node at a position into its load block.
    fn update_load_block(&mut self, position: usize) {
        let room = self.node_at(position).filter(|_| self.open.contains(position));
        let room = room.and_then(|id| self.rooms.get(&id));
        self.least[position / WORD] = self.load_blocks[position / WORD].put(position % WORD, room);
    }

    /// Records that an agent was placed on a node.
    pub(crate) fn place(&mut self, id: &AgentId, spec: &AgentSpec, node: &Node) {
        self.settle(id, spec, node);
        self.refresh_load(node.id);
    }

    /// Records that an agent was placed on a node, without an update of the node's load. Call
    /// [`Index::refresh_load`] afterwards.
    pub(crate) fn settle(&mut self, id: &AgentId, spec: &AgentSpec, node: &Node) {
        let placed = self.placed.entry(node.id).or_default();
        self.busy.remove(&(placed.len(), node.id));
        placed.insert(id.clone());
        self.busy.insert((placed.len(), node.id));
        if let Some(position) = self.position_of(node.id) {
            self.distribution.come(&id.fleet, spec, (node, position), &self.label_index);
        }
    }

    /// Records that an agent left a node. Its ports stay taken.
    pub(crate) fn unplace(&mut self, agent: &Agent, node: &Node, block: PortBlock) {
        if let Some(room) = self.rooms.get_mut(&node.id) {
            room.disown(&agent.spec, block);
        }
        if let Some(placed) = self.placed.get_mut(&node.id) {
            self.busy.remove(&(placed.len(), node.id));
            placed.remove(&agent.id);
            if placed.is_empty() {
                self.placed.remove(&node.id);
            } else {
                self.busy.insert((placed.len(), node.id));
            }
        }
        if let Some(position) = self.position_of(node.id) {
            self.distribution.leave(
                &agent.id.fleet,
                &agent.spec,
                (node, position),
                &self.label_index,
            );
        }
        self.unplaced.insert(agent.id.clone());
        self.leaving.remove(&agent.id);
        self.refresh_load(node.id);
    }
}
