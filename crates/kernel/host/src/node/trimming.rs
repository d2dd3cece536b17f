//! Measures the node's memory, and moves to swap the memory that the table of rest names.
//!
//! A large write would delay the syncs of consensus, so a trim takes small steps.

use std::{sync::Arc, time::Duration};

use fleet_process::{Charge, MemoryGroup};
use fleet_proto::v1::NodeMemory;
use fleet_supervision::rest::{self, Event, STEP_BYTES, State, Trim};
use tokio::time::Instant;

use crate::node::{
    memory::Memory,
    rest::{Rest, Rests},
    start_queue::{Room, StartQueue},
};

/// Most steps between two measurements of the node.
const STEPS_MAX: u64 = 8;

/// Least pause between two steps. A slow disk makes the pause as long as the step.
const STEP_PAUSE: Duration = Duration::from_millis(80);

/// Pause between two measurements while nothing is trimmed.
const POLL_PAUSE: Duration = Duration::from_secs(2);

/// The node keeps its memory divided by this number free, because agents grow between measurements.
const MARGIN_PARTS: u64 = 16;

/// Trims the agents of a node, and tells the start queue how much memory is left.
pub(crate) struct Trimmer {
    pub(crate) memory: Arc<Memory>,
    pub(crate) rests: Arc<Rests>,
    pub(crate) starts: Arc<StartQueue>,
}

impl Trimmer {
    /// Measures and trims. Never returns.
    pub(crate) async fn run(self) {
        let trimmer: Arc<Self> = Arc::new(self);
        loop {
            let trimmer: Arc<Self> = trimmer.clone();
            if !tokio::task::spawn_blocking(move || trimmer.round()).await.unwrap_or_default() {
                tokio::time::sleep(POLL_PAUSE).await;
            }
        }
    }

    /// Measures the agents and the node. This blocks.
    fn measure(&self, rests: &[Arc<Rest>]) -> rest::Memory {
        let may_rest = |rest: &&Arc<Rest>| rest.state() != State::Off;
        let (mut used_bytes, mut in_places_bytes): (u64, u64) = (0, 0);
        for rest in rests.iter().filter(may_rest) {
            let bytes: u64 = charge(rest).uncached_bytes();
            used_bytes += bytes;
            // An agent that exceeds its request takes the excess from the room of all.
            in_places_bytes += bytes.min(rest.view().place_bytes);
        }
        if self.memory.settings.bytes > 0 {
            let all = self.rests.all();
            let loads = all.iter().filter(|rest| !may_rest(rest)).filter_map(|rest| rest.load());
            used_bytes += loads.map(|load| load.charge.uncached_bytes()).sum::<u64>();
        }
        let previous_swap = self.memory.swap_state();
        let node: NodeMemory =
            self.memory.measure(used_bytes, rests.iter().filter(may_rest).count());
        if self.memory.swap_state() != previous_swap {
            self.rests.tick_wanted.notify_one();
        }
        let margin_bytes: u64 = node.total_bytes / MARGIN_PARTS;
        let obtainable: u64 = (node.available_bytes + in_places_bytes).saturating_sub(margin_bytes);
        self.rests.set_room(node.total_bytes, obtainable);
        rest::Memory {
            total_bytes: node.total_bytes,
            available_bytes: node.available_bytes,
            free_swap_bytes: node.swap_bytes.saturating_sub(node.swap_used_bytes),
            is_budget_spent: node.swap_budget_spent,
        }
    }

    /// Measures the node, and trims one agent for some steps. Returns whether there was such an
    /// agent. This blocks.
    fn round(&self) -> bool {
        let rests: Vec<Arc<Rest>> = self.rests.watched();
        let memory: rest::Memory = self.measure(&rests);
        let next: Option<Trim> = self.rests.next_trim(memory);
        // Dozers always have a little to give, which is not worth a wait.
        let makes_room: bool = next.is_some_and(|trim| trim.bytes > STEPS_MAX * STEP_BYTES);
        self.starts.set_room(Room { bytes: memory.available_bytes, is_firm: makes_room });
        // Note the pages of each complete answer before a trim or the kernel moves them.
        rests.iter().filter(|rest| rest.view().is_settled).for_each(|rest| rest.pages.note());
        let Some(Trim { key, bytes }) = next else { return false };
        let Some(rest) = rests.iter().find(|rest| rest.key == key) else { return false };
        if trim(rest, bytes).is_none_or(|freed| freed <= bytes.min(STEP_BYTES) / 4) {
            rest.on(&[Event::Exhausted]);
        }
        true
    }
}

/// Measures an agent's memory, and tells the table.
fn charge(rest: &Rest) -> Charge {
    let charge: Charge = rest.memory.as_ref().and_then(MemoryGroup::charge).unwrap_or_default();
    rest.on(&[Event::Charged { memory_bytes: charge.memory_bytes, swap_bytes: charge.swap_bytes }]);
    charge
}

/// Reclaims up to `excess` bytes from an agent until somebody needs the agent. Returns the bytes
/// that the agent has lost; none if its group refuses. This blocks.
fn trim(rest: &Rest, excess: u64) -> Option<u64> {
    let group: &MemoryGroup = rest.memory.as_ref().filter(|group| group.can_reclaim())?;
    let steps: u64 = excess.div_ceil(STEP_BYTES).min(STEPS_MAX);
    let mut freed: u64 = 0;
    for _ in (0..steps).take_while(|_| rest.view().is_settled) {
        let began: Instant = Instant::now();
        let step: u64 = group
            .reclaim(STEP_BYTES.min(excess - freed))
            .inspect_err(|error| tracing::debug!(%error, "cannot trim an agent"))
            .ok()?;
        freed += step;
        std::thread::sleep(STEP_PAUSE.max(began.elapsed()));
        if step == 0 || freed >= excess {
            break;
        }
    }
    Some(freed)
}
