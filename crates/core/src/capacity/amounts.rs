//! Amounts of the three resources that nodes have and agents request.

use fleet_types::Resources;

use crate::model::AgentSpec;

/// A resource that nodes have and agents request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dimension {
    /// Memory, in bytes.
    Memory,
    /// Processor time, in thousandths of a core.
    Cpu,
    /// Ports.
    Ports,
}

impl Dimension {
    /// All resources, in the order of [`Amounts`].
    pub const ALL: [Self; 3] = [Self::Memory, Self::Cpu, Self::Ports];

    /// Returns its name with its unit, for messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => crate::rejection::MEMORY,
            Self::Cpu => "thousandths of a core",
            Self::Ports => "ports",
        }
    }
}

/// An amount of each resource, in the order of [`Dimension::ALL`].
pub(crate) type Amounts = [u64; Dimension::ALL.len()];

/// Returns the amounts that an agent requests.
pub(crate) fn asked(spec: &AgentSpec) -> Amounts {
    let Resources { memory_bytes, cpu_millis } = spec.wants.requests;
    [memory_bytes, cpu_millis, spec.ports.into()]
}
