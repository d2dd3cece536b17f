//! Moves the memory of resting agents to swap, as far as the node wants memory.
//!
//! Problem: each page that goes to swap wears the disk and slows the agent's next answer. A large
//! write also delays the syncs of consensus.
//!
//! Choice: trim nobody while a quarter of the memory is available. Below that, take small steps
//! from one agent at a time. Sleepers come first, because they do not read their pages back. Then
//! comes the largest dozer, so that all dozers keep equal shares and none loses pages that it uses.

use std::{sync::Arc, time::Duration};

use fleet_process::MemoryGroup;
use fleet_proto::v1::NodeMemory;
use tokio::time::Instant;

use crate::node::{
    memory::Memory,
    rest::{Paging, Phase, Rest, Resting, Rests, WAKE_BYTES_MAX},
    start_queue::{Room, StartQueue},
};

/// Bytes that one step reclaims.
const STEP_BYTES: u64 = 16 << 20;

/// Most steps between two measurements of the node.
const STEPS_MAX: u64 = 8;

/// Least pause between two steps. A slow disk makes the pause as long as the step.
const STEP_PAUSE: Duration = Duration::from_millis(80);

/// Pause between two measurements while nothing is trimmed.
const POLL_PAUSE: Duration = Duration::from_secs(2);

/// Time for which an agent is left alone after a step has freed almost nothing.
const EXHAUSTED_PAUSE: Duration = Duration::from_secs(60);

/// Time without work after which an agent may be trimmed early, because little memory is left.
const EARLY_QUIET: Duration = Duration::from_secs(20);

/// Free swap below which the kernel has no room for the memory of other agents, in bytes.
const SWAP_RESERVE_BYTES: u64 = 64 << 20;

/// Urgency with which the node wants memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Want {
    Nothing,
    /// Less than a quarter of the memory is available.
    Some,
    /// Less than an eighth is available. The kernel would soon swap without regard to the budget.
    Much,
}

fn is_swap_full(node: &NodeMemory) -> bool {
    node.swap_used_bytes + SWAP_RESERVE_BYTES >= node.swap_bytes
}

/// Returns the memory that is available or that the kernel can free by swapping, in bytes.
pub(super) fn bytes_for_wakes(node: &NodeMemory) -> u64 {
    node.available_bytes + node.swap_bytes.saturating_sub(node.swap_used_bytes + SWAP_RESERVE_BYTES)
}

fn want(node: &NodeMemory) -> Want {
    match node.available_bytes {
        _ if is_swap_full(node) => Want::Nothing,
        left if left < node.total_bytes / 8 => Want::Much,
        left if left < node.total_bytes / 4 && !node.swap_budget_spent => Want::Some,
        _ => Want::Nothing,
    }
}

/// Returns the claim of an agent to be trimmed next; none if the agent must keep its memory. The
/// second number is the memory that the agent can give, in bytes.
fn claim(agent: &Resting, memory_bytes: u64, want: Want) -> Option<(u8, u64)> {
    let floor_bytes = agent.floor_bytes.filter(|_| agent.visits == 0 && want != Want::Nothing)?;
    let (rank, floor_bytes) = match agent.phase {
        // An agent that works or waits for its turn may still count as dozing, and needs its pages.
        _ if agent.paging != Paging::Quiet => return None,
        Phase::Asleep if !agent.is_wanted => (2, 0),
        Phase::Dozing => (1, floor_bytes),
        Phase::Awake if want == Want::Much && agent.busy_at.elapsed() >= EARLY_QUIET => {
            (0, floor_bytes)
        }
        _ => return None,
    };
    // Without this margin, the host would trim a dozer again after each of its timers.
    let excess = memory_bytes.saturating_sub(floor_bytes);
    (excess > floor_bytes / 3).then_some((rank, excess))
}

/// Trims the agents of a node, and tells its queues how much memory is left.
pub(crate) struct Trimmer {
    pub(crate) memory: Arc<Memory>,
    pub(crate) rests: Arc<Rests>,
    pub(crate) starts: Arc<StartQueue>,
    pub(crate) wakes: Arc<StartQueue>,
}

/// An agent that had nothing more to give, with the time of the attempt and its memory then.
type Exhausted = (std::sync::Weak<Rest>, Instant, u64);

impl Trimmer {
    /// Measures and trims. Never returns.
    pub(crate) async fn run(self) {
        let trimmer = Arc::new(self);
        let mut exhausted: Vec<Exhausted> = Vec::new();
        loop {
            let trimmer = trimmer.clone();
            let round =
                tokio::task::spawn_blocking(move || (trimmer.round(&mut exhausted), exhausted));
            let has_trimmed: bool;
            (has_trimmed, exhausted) = round.await.unwrap_or_default();
            if !has_trimmed {
                tokio::time::sleep(POLL_PAUSE).await;
            }
        }
    }

    /// Measures the node, and trims one agent for some steps. Returns whether there was such an
    /// agent. This blocks.
    fn round(&self, exhausted: &mut Vec<Exhausted>) -> bool {
        let rests = self.rests.all();
        let resting = rests.iter().filter(|rest| rest.now().floor_bytes.is_some()).count();
        let needs_charges =
            self.memory.settings.bytes > 0 || want(&self.memory.report()) != Want::Nothing;
        let measured = rests.iter().filter(|_| needs_charges);
        let charge = |rest: &Arc<Rest>| Some(rest.memory.as_ref()?.charge()?.memory_bytes);
        let charges: Vec<(&Arc<Rest>, u64)> =
            measured.filter_map(|rest| Some((rest, charge(rest)?))).collect();
        let node = self.memory.measure(charges.iter().map(|(_, bytes)| bytes).sum(), resting);
        let want = want(&node);
        exhausted.retain(|(_, at, _)| at.elapsed() < EXHAUSTED_PAUSE);
        let is_exhausted = |rest: &Arc<Rest>, bytes: u64| {
            let is_same = |it: &Exhausted| it.0.as_ptr() == Arc::as_ptr(rest);
            exhausted.iter().any(|it| is_same(it) && bytes < it.2 + STEP_BYTES)
        };
        let claims = charges.into_iter().filter_map(|(rest, bytes)| {
            let claim = claim(&rest.now(), bytes, want).filter(|_| !is_exhausted(rest, bytes))?;
            Some((claim, rest, bytes))
        });
        let next = claims.max_by_key(|(claim, ..)| *claim);
        let bytes = node.available_bytes;
        // Dozers always have a little to give, which is not worth a wait.
        let makes_room = next.is_some_and(|((_, excess), ..)| excess > STEPS_MAX * STEP_BYTES);
        self.starts.set_room(Room { bytes, is_firm: makes_room });
        // While there is swap, the kernel makes room for single wakes without killing anybody.
        let is_crowded = rests.iter().any(|rest| rest.now().paging == Paging::Held);
        self.wakes.set_room(match bytes_for_wakes(&node) {
            // The crowd gives the turns then, to sleepers and dozers alike.
            _ if is_crowded => Room { bytes: 0, is_firm: true },
            left if left < WAKE_BYTES_MAX => Room { bytes: left, is_firm: true },
            _ => Room { bytes, is_firm: false },
        });
        let Some(((_, excess), rest, charged)) = next else { return false };
        let freed = rest.memory.as_ref().and_then(|group| trim(rest, group, excess));
        if freed.is_none_or(|freed| freed < excess.min(STEP_BYTES) / 4) {
            exhausted.push((Arc::downgrade(rest), Instant::now(), charged));
        }
        true
    }
}

/// Reclaims up to `excess` bytes from an agent until somebody needs the agent. Returns the bytes
/// that the agent has lost; none if its group refuses. This blocks.
fn trim(rest: &Rest, group: &MemoryGroup, excess: u64) -> Option<u64> {
    let busy_at = group.can_reclaim().then(|| rest.now().busy_at)?;
    let mut freed: u64 = 0;
    for _ in 0..excess.div_ceil(STEP_BYTES).min(STEPS_MAX) {
        let began = Instant::now();
        let step = group.reclaim(STEP_BYTES.min(excess - freed));
        let step =
            step.inspect_err(|error| tracing::debug!(%error, "cannot trim an agent")).ok()?;
        freed += step;
        std::thread::sleep(STEP_PAUSE.max(began.elapsed()));
        if step == 0 || freed >= excess || rest.now().busy_at != busy_at {
            break;
        }
    }
    Some(freed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn memory_is_wanted_only_when_little_is_left_and_swap_can_take_it() {
        let node = |available: u64, swap_used: u64, swap_budget_spent| NodeMemory {
            total_bytes: 800 * MIB,
            available_bytes: available * MIB,
            swap_bytes: 1_000 * MIB,
            swap_used_bytes: swap_used * MIB,
            swap_budget_spent,
            ..NodeMemory::default()
        };
        assert_eq!(want(&node(200, 0, false)), Want::Nothing);
        assert_eq!(want(&node(199, 0, false)), Want::Some);
        assert_eq!(want(&node(199, 0, true)), Want::Nothing);
        assert_eq!(want(&node(99, 0, true)), Want::Much);
        assert_eq!(want(&node(99, 990, false)), Want::Nothing);
        assert_eq!(want(&NodeMemory { swap_bytes: 0, ..node(0, 0, false) }), Want::Nothing);
    }

    #[tokio::test(start_paused = true)]
    async fn sleepers_give_first_and_working_agents_never() {
        let awake = Rests::default().add(&"f/a".parse().unwrap(), None, None).now();
        let agent = |phase| Resting { phase, floor_bytes: Some(90 * MIB), ..awake.clone() };
        let sleeper = claim(&agent(Phase::Asleep), 40 * MIB, Want::Some);
        let large = claim(&agent(Phase::Dozing), 900 * MIB, Want::Some);
        let small = claim(&agent(Phase::Dozing), 200 * MIB, Want::Some);
        assert!(sleeper > large && large > small && small.is_some());
        assert_eq!(claim(&agent(Phase::Dozing), 115 * MIB, Want::Much), None);
        assert_eq!(
            claim(&Resting { visits: 1, ..agent(Phase::Dozing) }, 900 * MIB, Want::Much),
            None
        );
        assert_eq!(claim(&agent(Phase::Awake), 900 * MIB, Want::Much), None);
        tokio::time::advance(EARLY_QUIET).await;
        assert_eq!(claim(&agent(Phase::Awake), 900 * MIB, Want::Some), None);
        assert!(claim(&agent(Phase::Awake), 900 * MIB, Want::Much).is_some());
        assert_eq!(claim(&awake, 900 * MIB, Want::Much), None, "an agent that stays");
    }
}
