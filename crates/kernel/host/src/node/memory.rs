//! Knows how much memory and swap the node has left for its agents.

use std::sync::{Mutex, MutexGuard};

use fleet_process::{MachineMemory, SwapAreas, SwapState, swappiness};
use fleet_proto::{
    node_report::{NO_SWAPPINESS, NOT_ENCRYPTED, placeable},
    v1::NodeMemory,
};
use fleet_runtime::SwapUse;
use tokio::time::Instant;

use crate::node::swap_budget::SwapBudget;

/// Bytes that each agent that may rest adds to the default budget of a day.
const BUDGET_BYTES_OF_AGENT: u64 = 5 << 30;

/// The node's settings for memory and swap.
#[derive(Clone, Copy, Debug)]
pub struct MemorySettings {
    /// Memory that the agents may use together, in bytes; 0 for the machine's memory.
    pub bytes: u64,
    /// The swap that idle agents may use.
    pub swap: SwapUse,
    /// Bytes that the node may write to swap in a day; 0 for the default.
    pub swap_bytes_per_day: u64,
}

fn judge(
    setting: SwapUse,
    areas: SwapAreas,
    swappiness: u32,
) -> Result<SwapAreas, (SwapState, String)> {
    Err(match (setting, &areas.unencrypted) {
        (SwapUse::Off, _) => (SwapState::Refused, "its settings say `swap = \"off\"`".into()),
        _ if areas.bytes == 0 => (SwapState::Useless, "it has no swap on a disk".into()),
        (SwapUse::Encrypted, Some(area)) => {
            (SwapState::Refused, format!("its swap {area} {NOT_ENCRYPTED}"))
        }
        _ if swappiness == 0 => (SwapState::Useless, NO_SWAPPINESS.into()),
        _ => return Ok(areas),
    })
}

impl MemorySettings {
    /// Returns the swap that idle agents may use, or the reason why there is none.
    ///
    /// The kernel chooses the area for each page, so one unencrypted area rules out all.
    pub(crate) fn usable_swap(&self) -> Result<SwapAreas, (SwapState, String)> {
        judge(self.swap, SwapAreas::read(), swappiness())
    }

    /// Returns the memory of agents that placement may put into swap, in bytes.
    pub fn placeable_swap_bytes(&self) -> u64 {
        self.usable_swap().map_or(0, |areas| placeable(areas.bytes))
    }

    /// Returns the part of the machine's `total_bytes` that the agents may use.
    pub fn share_of(&self, total_bytes: u64) -> u64 {
        if self.bytes == 0 { total_bytes } else { self.bytes.min(total_bytes) }
    }
}

struct Measured {
    at: Instant,
    report: NodeMemory,
    budget: SwapBudget,
    swap: SwapState,
}

/// The latest measurement of the node's memory.
pub(crate) struct Memory {
    pub(crate) settings: MemorySettings,
    measured: Mutex<Measured>,
}

impl Memory {
    /// Measures a node whose agents are not known yet.
    pub(crate) fn new(settings: MemorySettings) -> Self {
        let swap_written_bytes = MachineMemory::read().swap_written_bytes;
        let report = NodeMemory { swap_written_bytes, ..NodeMemory::default() };
        let measured = Measured {
            at: Instant::now(),
            report,
            budget: SwapBudget::default(),
            swap: SwapState::Refused,
        };
        let memory = Self { settings, measured: Mutex::new(measured) };
        memory.measure(0, 0);
        memory
    }

    fn measured(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().expect("no holder panics")
    }

    /// Returns the latest measurement, without the numbers of agents.
    pub(crate) fn report(&self) -> NodeMemory {
        self.measured().report.clone()
    }

    /// Returns the state of the swap at the latest measurement.
    pub(crate) fn swap_state(&self) -> SwapState {
        self.measured().swap
    }

    /// Measures the machine, whose agents have `charged_bytes` of memory, and of whose agents
    /// `resting` may rest. This blocks.
    pub(crate) fn measure(&self, charged_bytes: u64, resting: usize) -> NodeMemory {
        let machine = MachineMemory::read();
        let swap = self.settings.usable_swap();
        let total_bytes = self.settings.share_of(machine.total_bytes);
        let mut available_bytes = machine.available_bytes;
        if self.settings.bytes > 0 {
            available_bytes = available_bytes.min(total_bytes.saturating_sub(charged_bytes));
        }
        let mut measured = self.measured();
        let written = machine.swap_written_bytes.saturating_sub(measured.report.swap_written_bytes);
        let passed = std::mem::replace(&mut measured.at, Instant::now()).elapsed();
        measured.swap = swap.as_ref().err().map_or(SwapState::Usable, |(state, _)| *state);
        let budget = &mut measured.budget;
        budget.bytes_per_day = match self.settings.swap_bytes_per_day {
            0 => BUDGET_BYTES_OF_AGENT * resting as u64,
            stated => stated,
        };
        budget.note(written, passed);
        let report = NodeMemory {
            total_bytes,
            available_bytes,
            swap_bytes: swap.as_ref().map_or(0, |areas| areas.bytes),
            swap_used_bytes: swap.as_ref().map_or(0, |areas| areas.used_bytes),
            swap_written_bytes: machine.swap_written_bytes,
            swap_written_day_bytes: budget.day_bytes(),
            swap_budget_bytes: budget.bytes_per_day,
            swap_budget_spent: swap.is_ok() && budget.is_spent(),
            no_swap_reason: swap.err().map(|(_, why)| why).unwrap_or_default(),
            ..NodeMemory::default()
        };
        measured.report = report.clone();
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_without_swappiness_is_named_and_plain_swap_is_still_refused() {
        let plain = SwapAreas { bytes: 1, used_bytes: 0, unencrypted: Some("/swap".into()) };
        let fault = |setting, swappiness| judge(setting, plain.clone(), swappiness).err();
        assert_eq!(fault(SwapUse::Any, 1), None);
        assert_eq!(fault(SwapUse::Any, 0), Some((SwapState::Useless, NO_SWAPPINESS.into())));
        assert_eq!(fault(SwapUse::Encrypted, 0).unwrap().0, SwapState::Refused);
    }
}
