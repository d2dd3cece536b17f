//! Capacity of one node, and the part that agents use.

use fleet_types::{PortBlock, PortRange, Resources};

use crate::{
    capacity::{Amounts, BuddyAllocator, Density, Rank, Ranks, rank, size},
    model::{AgentSpec, NodeReport, PlacementPolicy},
};

/// Load of a node: its most used resource, in millionths of the node's capacity.
///
/// Shares make nodes of different sizes comparable, whichever resource runs out first.
pub type Load = u64;

/// Load of a full node.
pub const FULL: Load = 1_000_000;

/// Resource that a node lacks for an agent, with the amount that is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// No free block is large enough. The number counts all free ports.
    Ports(u32),
    /// Memory, in bytes.
    Memory(u64),
    /// Processor time, in thousandths of a core.
    Cpu(u64),
    /// Memory without swap, in bytes.
    RestingMemory(u64),
}

/// Capacity and use of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCapacity {
    ports: BuddyAllocator,
    /// Ports that agents own. Quarantined ports are neither free nor owned.
    ports_owned: u32,
    /// Largest total that agents may request; 0 for no bound.
    limit: Resources,
    promised: Resources,
    /// Number of agents on the node, and how many of them are small.
    agents: u32,
    small: u32,
}

/// Returns the largest total that agents may request on a node, with the overcommit factor applied.
pub(crate) fn limit(report: &NodeReport, policy: &PlacementPolicy) -> Resources {
    let share = |whole: u64, percent: u16| {
        u64::try_from(u128::from(whole) * u128::from(percent) / 100).unwrap_or(u64::MAX)
    };
    let memory = share(report.capacity.memory_bytes, policy.memory_percent);
    Resources {
        memory_bytes: if memory == 0 { 0 } else { memory.saturating_add(report.swap_bytes) },
        resting_memory_bytes: memory,
        cpu_millis: share(report.capacity.cpu_millis, policy.cpu_percent),
    }
}

fn left(limit: u64, promised: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit.saturating_sub(promised) }
}

fn share(taken: u64, whole: u64) -> Load {
    // The result fits, because a node has less than 2^44 bytes of memory.
    u64::try_from(u128::from(taken) * u128::from(FULL) / u128::from(whole)).unwrap_or(u64::MAX)
}

impl NodeCapacity {
    /// Returns an empty node with this port range and these limits.
    pub(crate) fn new(range: PortRange, limit: Resources) -> Self {
        let (ports, promised) = (BuddyAllocator::new(range), Resources::default());
        Self { ports, ports_owned: 0, limit, promised, agents: 0, small: 0 }
    }

    /// Returns the ports of the node.
    pub fn ports(&self) -> &BuddyAllocator {
        &self.ports
    }

    /// Returns the number of ports that agents own.
    pub fn ports_owned(&self) -> u32 {
        self.ports_owned
    }

    /// Returns the largest total that agents may request; 0 for no bound.
    pub fn limit(&self) -> Resources {
        self.limit
    }

    /// Returns the total that the agents on the node request.
    pub fn promised(&self) -> Resources {
        self.promised
    }

    pub(crate) fn set_limit(&mut self, limit: Resources) {
        self.limit = limit;
    }

    /// Returns the load of the node.
    pub fn load(&self) -> Load {
        self.load_of(self.ports_owned, self.promised)
    }

    /// Returns the load that the node would have with one more agent.
    pub(crate) fn load_with(&self, spec: &AgentSpec) -> Load {
        let ports = self.ports_owned + u32::from(spec.ports);
        self.load_of(ports, self.promised.plus(spec.reserved()))
    }

    /// Returns the load that the node would have without one of its agents.
    pub(crate) fn load_without(&self, spec: &AgentSpec) -> Load {
        let ports = self.ports_owned - u32::from(spec.ports);
        self.load_of(ports, self.promised.less(spec.reserved()))
    }

    fn load_of(&self, ports_owned: u32, promised: Resources) -> Load {
        self.shares_of(ports_owned, promised).into_iter().fold(0, Load::max)
    }

    /// Returns the used shares of memory, processor time and ports.
    fn shares_of(&self, ports_owned: u32, promised: Resources) -> [Load; 3] {
        let of = |taken, whole| if whole == 0 { 0 } else { share(taken, whole) };
        let resting = of(promised.resting_memory_bytes, self.limit.resting_memory_bytes);
        [
            of(promised.memory_bytes, self.limit.memory_bytes).max(resting),
            of(promised.cpu_millis, self.limit.cpu_millis),
            of(ports_owned.into(), self.ports.range().size().into()),
        ]
    }

    /// Returns the number of small agents on the node, see [`rank::is_small`].
    pub fn small_agents(&self) -> u32 {
        self.small
    }

    /// Returns the size of the node, by which it shares small agents, groups and copies.
    pub(crate) fn size(&self) -> u64 {
        size::of_memory(self.limit.resting_memory_bytes)
    }

    pub(crate) fn small_density(&self) -> Density {
        Density { count: self.small.into(), size: self.size() }
    }

    /// Returns the rank of the node for an agent. The node with the lowest rank gets the agent.
    pub fn rank(&self, spec: &AgentSpec) -> Rank {
        self.ranks()[rank::Order::of(spec) as usize]
    }

    /// Returns the rank of the node in each order.
    pub(crate) fn ranks(&self) -> Ranks {
        let shares = self.shares_of(self.ports_owned, self.promised);
        rank::ranks(shares, self.agents, self.small_density())
    }

    /// Returns how many more agents fit if none of them requests more than these amounts.
    ///
    /// The number holds in whatever order the agents arrive.
    pub(crate) fn slots(&self, [memory, cpu, ports, resting]: Amounts) -> u64 {
        let (limit, promised) = (self.limit, self.promised);
        let times = |left: u64, size: u64| left.checked_div(size).unwrap_or(u64::MAX);
        let memory = times(left(limit.memory_bytes, promised.memory_bytes), memory);
        let cpu = times(left(limit.cpu_millis, promised.cpu_millis), cpu);
        // Every agent has at least one port.
        let ports = self.ports.blocks(u16::try_from(ports.max(1)).unwrap_or(u16::MAX));
        let resting = times(self.resting_memory_left(), resting);
        memory.min(cpu).min(ports).min(resting)
    }

    /// Returns the amounts that are left. For ports, this is the size of the largest free block.
    pub(crate) fn left(&self) -> Amounts {
        let (limit, promised) = (self.limit, self.promised);
        let memory = left(limit.memory_bytes, promised.memory_bytes);
        let cpu = left(limit.cpu_millis, promised.cpu_millis);
        [memory, cpu, self.ports.largest().into(), self.resting_memory_left()]
    }

    fn resting_memory_left(&self) -> u64 {
        left(self.limit.resting_memory_bytes, self.promised.resting_memory_bytes)
    }

    /// Returns whether at least these amounts are left.
    pub(crate) fn has(&self, size: Amounts) -> bool {
        size.into_iter().zip(self.left()).all(|(asked, left)| asked <= left)
    }

    /// Returns every resource that the node lacks for an agent.
    pub fn lacking(&self, spec: &AgentSpec) -> impl Iterator<Item = Shortfall> {
        let (asked, promised) = (spec.needed(), self.promised);
        let memory = left(self.limit.memory_bytes, promised.memory_bytes);
        let cpu = left(self.limit.cpu_millis, promised.cpu_millis);
        let has_block = spec.ports.is_power_of_two() && self.ports.fits(spec.ports);
        let resting = self.resting_memory_left();
        let resting =
            (asked.resting_memory_bytes > resting).then_some(Shortfall::RestingMemory(resting));
        let memory = (asked.memory_bytes > memory).then_some(Shortfall::Memory(memory)).or(resting);
        let cpu = (asked.cpu_millis > cpu).then_some(Shortfall::Cpu(cpu));
        let ports = (!has_block).then(|| Shortfall::Ports(self.ports.free_ports()));
        [memory, cpu, ports].into_iter().flatten()
    }

    /// Returns the first resource that the node lacks for an agent, or none if the agent fits.
    pub fn lacks(&self, spec: &AgentSpec) -> Option<Shortfall> {
        self.lacking(spec).next()
    }

    /// Reserves the resources of an agent, if the agent fits, and returns its ports.
    pub(crate) fn take(&mut self, spec: &AgentSpec) -> Option<PortBlock> {
        if self.lacks(spec).is_some() {
            return None;
        }
        let block = self.ports.take(spec.ports)?;
        self.own(spec, block);
        Some(block)
    }

    /// Reserves the resources of an agent with exactly this block of ports. Returns false if part
    /// of the block is taken.
    pub(crate) fn take_exactly(&mut self, spec: &AgentSpec, block: PortBlock) -> bool {
        let free = self.ports.take_exactly(block);
        if free {
            self.own(spec, block);
        }
        free
    }

    /// Counts an agent whose ports are taken already.
    pub(crate) fn own(&mut self, spec: &AgentSpec, block: PortBlock) {
        self.ports_owned += u32::from(block.size);
        self.promised = self.promised.plus(spec.reserved());
        self.agents += 1;
        self.small += u32::from(rank::is_small(spec));
    }

    /// Gives back the resources of an agent, except for its ports. Call
    /// [`NodeCapacity::free_block`] once nothing uses the ports any more.
    pub(crate) fn disown(&mut self, spec: &AgentSpec, block: PortBlock) {
        self.ports_owned -= u32::from(block.size);
        self.promised = self.promised.less(spec.reserved());
        self.agents -= 1;
        self.small -= u32::from(rank::is_small(spec));
    }

    /// Reserves a block of ports that no agent may have. Returns false if part of the block is
    /// taken.
    pub(crate) fn keep_block(&mut self, block: PortBlock) -> bool {
        self.ports.take_exactly(block)
    }

    /// Frees a block of ports that no agent owns any more.
    pub(crate) fn free_block(&mut self, block: PortBlock) {
        self.ports.release(block);
    }
}
