//! Amounts of the resources that nodes have and agents request.
//!
//! Memory counts twice. An agent's whole memory must fit into the memory and the swap of its node,
//! and the part that the agent keeps at rest must fit into the memory alone. So the size of an
//! agent is the same on all nodes, and a node without swap reserves the whole memory.
//!
//! An agent that stops while it is idle reserves only a small share, with or without swap. Its node
//! decides how many such agents run at once.

use fleet_types::Resources;

use crate::model::AgentSpec;

/// A resource that nodes have and agents request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dimension {
    /// Memory and swap together, in bytes.
    Memory,
    /// Processor time, in thousandths of a core.
    Cpu,
    /// Ports.
    Ports,
    /// Memory without swap, in bytes.
    RestingMemory,
}

impl Dimension {
    /// All resources, in the order of [`Amounts`].
    pub const ALL: [Self; 4] = [Self::Memory, Self::Cpu, Self::Ports, Self::RestingMemory];

    /// Returns its name with its unit, for messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => crate::rejection::MEMORY,
            Self::RestingMemory => crate::rejection::RESTING_MEMORY,
            Self::Cpu => "thousandths of a core",
            Self::Ports => "ports",
        }
    }
}

/// An amount of each resource, in the order of [`Dimension::ALL`].
pub(crate) type Amounts = [u64; Dimension::ALL.len()];

/// Returns the amounts that an agent requests.
pub(crate) fn asked(spec: &AgentSpec) -> Amounts {
    with_ports(spec.reserved(), spec)
}

/// Returns the amounts that a node must have left to take an agent, see [`AgentSpec::needed`].
pub(crate) fn needed(spec: &AgentSpec) -> Amounts {
    with_ports(spec.needed(), spec)
}

fn with_ports(resources: Resources, spec: &AgentSpec) -> Amounts {
    let Resources { memory_bytes, cpu_millis, resting_memory_bytes } = resources;
    [memory_bytes, cpu_millis, spec.ports.into(), resting_memory_bytes]
}
