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
            Self::Memory => "bytes of memory",
            Self::Cpu => "thousandths of a core",
            Self::Ports => "ports",
        }
    }

    /// Returns an amount of the resource with this [name](Self::name), for messages.
    pub(crate) fn in_words(name: &str, amount: u64) -> alloc::string::String {
        const MIB: u64 = 1 << 20;
        if name != Self::Memory.name() || (1..MIB).contains(&amount) {
            return alloc::format!("{amount} {name}");
        }
        match amount / MIB {
            mib if mib > 0 && mib.is_multiple_of(1_024) => {
                alloc::format!("{} GiB of memory", mib / 1_024)
            }
            mib => alloc::format!("{mib} MiB of memory"),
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
