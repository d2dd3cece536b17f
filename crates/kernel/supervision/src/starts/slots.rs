//! Decides whether one more agent may start.

use super::{Need, Urgency};

/// The share of the node that a start takes.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The agent's sort key.
    pub need: Need,
    /// 1 for a short start, and 2 for any other start.
    pub half_slots: usize,
    /// True while the agent uses a processor or waits for one, unless the agent keeps crashing.
    pub makes_progress: bool,
}

/// Returns whether a quiet start leaves its slot and the processor to one for which work waits.
pub fn gives_way(quiet: &Claim, to: &Claim, now_ms: u64) -> bool {
    to.makes_progress
        && to.need.work_since_ms.is_some()
        && quiet.need.urgency(now_ms) < Urgency::Active
}

/// Returns whether `next` may start beside the `running` starts, on a node with `slots` slots.
///
/// A more urgent start counts twice while it makes progress, because its threads, the daemon and
/// the copy of its HOME need more than one core. Waiting work also takes the slots of starts that
/// give way, and one extra slot beside other starts that nobody has asked for.
pub fn has_slot(
    next: &Claim,
    running: impl Iterator<Item = Claim>,
    slots: usize,
    now_ms: u64,
) -> bool {
    let mut half_slots = next.half_slots;
    let mut has_extra_slot = false;
    for start in running {
        if gives_way(&start, next, now_ms) {
            has_extra_slot = true;
            continue;
        }
        let is_protected = start.makes_progress
            && start.need < next.need
            && start.need.urgency(now_ms) > next.need.urgency(now_ms);
        half_slots += start.half_slots * if is_protected { 2 } else { 1 };
        has_extra_slot |= next.need.work_since_ms.is_some() && start.need.work_since_ms.is_none();
    }
    half_slots <= 2 * (slots + usize::from(has_extra_slot))
}
