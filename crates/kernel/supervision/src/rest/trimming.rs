//! Chooses the agent whose memory goes to swap next.
//!
//! Problem: each page that goes to swap wears the disk and slows the agent's next answer.
//!
//! Choice: trim nobody while a quarter of the memory is available. Below that, sleepers come first,
//! because they do not read their pages back. Then comes the largest dozer, so that all dozers keep
//! equal shares and none loses pages that it uses.

use super::{Key, Row, State, Table};

/// Bytes that one step of a trim reclaims.
pub const STEP_BYTES: u64 = 16 << 20;

/// Free swap below which the kernel has no room for the memory of other agents, in bytes.
const SWAP_RESERVE_BYTES: u64 = 64 << 20;

/// The memory of a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// Memory that the agents may use, in bytes.
    pub total_bytes: u64,
    /// Part of that memory that is free or holds cached files, in bytes.
    pub available_bytes: u64,
    /// Free swap that agents may use, in bytes.
    pub free_swap_bytes: u64,
    /// True while the writes to swap are ahead of their budget.
    pub is_budget_spent: bool,
}

/// An agent that should give memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The agent.
    pub key: Key,
    /// Most memory that the agent can give, in bytes.
    pub bytes: u64,
}

impl Memory {
    /// Returns the memory that is available or that the kernel can free by swapping, in bytes.
    pub(super) fn obtainable_bytes(&self) -> u64 {
        self.available_bytes + self.free_swap_bytes.saturating_sub(SWAP_RESERVE_BYTES)
    }

    /// Returns the memory for agents with a permit, in bytes. Trims restore a quarter.
    pub(super) fn work_bytes(&self) -> u64 {
        self.available_bytes.max(self.total_bytes / 4).min(self.obtainable_bytes())
    }

    /// Returns whether the kernel would soon swap by itself, without regard to the budget.
    fn is_scarce(&self) -> bool {
        self.available_bytes < self.total_bytes / 8
    }

    fn is_wanted(&self) -> bool {
        let is_short: bool = self.available_bytes < self.total_bytes / 4 && !self.is_budget_spent;
        self.free_swap_bytes > SWAP_RESERVE_BYTES && (is_short || self.is_scarce())
    }
}

impl Table {
    /// Returns the next agent to trim; none if the node wants no memory, or no agent can give any.
    pub fn next_trim(&self, now_ms: u64) -> Option<Trim> {
        let claims =
            self.rows.iter().filter_map(|(key, row)| Some((self.claim(row, now_ms)?, key)));
        claims.max().map(|((_, bytes), key)| Trim { key: *key, bytes })
    }

    /// Returns an agent's rank for the next trim, and the bytes that the agent can give.
    fn claim(&self, row: &Row, now_ms: u64) -> Option<(u8, u64)> {
        let can_give: bool = row.is_settled(&self.rules, now_ms) && !row.is_exhausted(now_ms);
        let (rank, floor_bytes): (u8, u64) = match row.state {
            _ if !can_give || !self.memory.is_wanted() => return None,
            State::Asleep => (2, 0),
            State::Dozing => (1, row.profile.floor_bytes),
            State::Awake if self.memory.is_scarce() => (0, row.profile.floor_bytes),
            _ => return None,
        };
        let excess: u64 = row.memory_bytes.saturating_sub(floor_bytes);
        // Without this margin, the node would trim a dozer again after each of its timers.
        (excess > floor_bytes / 3).then_some((rank, excess))
    }
}
