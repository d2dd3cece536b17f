//! Gives permits to the agents that come back from rest, and freezes the dozers that must wait.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{Action, Key, Row, Rules, State, Table};

/// Position in the queue; the smallest comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Overdue {
        since_ms: u64,
    },
    /// A call has a deadline, so called agents come first within a priority.
    Waiting {
        priority: Reverse<i32>,
        is_called: Reverse<bool>,
        since_ms: u64,
    },
    NotWaiting,
}

impl Row {
    fn position(&self, rules: &Rules, now_ms: u64) -> Position {
        let since_ms: u64 = self.since_ms;
        if !self.state.waits() {
            Position::NotWaiting
        } else if now_ms - since_ms >= rules.overdue_ms {
            Position::Overdue { since_ms }
        } else {
            let priority: Reverse<i32> = Reverse(self.profile.priority);
            Position::Waiting { priority, is_called: Reverse(self.calls > 0), since_ms }
        }
    }

    /// Returns the memory that a permit reserves for the agent, in bytes.
    fn needed_bytes(&self) -> u64 {
        if self.swap_bytes == 0 {
            return 0;
        }
        self.profile.wake_bytes.min(self.memory_bytes + self.swap_bytes)
    }
}

impl Table {
    /// Gives the free permits to the first agents of the queue.
    pub(super) fn give_permits(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        let Self { rules, memory, rows, .. } = self;
        let holders = rows.values().filter(|row| row.has_permit(rules, now_ms));
        let mut taken: usize = holders.clone().count();
        let mut reserved_bytes: u64 = holders.map(Row::needed_bytes).sum();
        let mut queue: Vec<(&Key, &mut Row)> =
            rows.iter_mut().filter(|(_, row)| row.state.waits() || row.takes_free_permit).collect();
        queue.sort_by_key(|(_, row)| row.position(rules, now_ms));
        // Small agents must not pass a large agent for ever, so the first refusal closes the queue.
        let mut is_open: bool = true;
        for (place, (key, row)) in (0..).zip(queue) {
            row.takes_free_permit = false;
            let is_asleep: bool = row.state == State::Called;
            if is_asleep && row.needed_bytes().min(row.swap_bytes) > memory.obtainable_bytes() {
                // The kernel would kill another agent for this wake.
                continue;
            }
            reserved_bytes += row.needed_bytes();
            is_open &= taken == 0 || taken < rules.permits && reserved_bytes <= memory.work_bytes();
            if is_open {
                taken += 1;
                (row.permit_ms, row.served_ms) = (now_ms, now_ms);
                row.enter(if is_asleep { State::Waking } else { State::Working }, now_ms);
                actions.extend((row.swap_bytes > 0).then_some(Action::ReadAhead(*key)));
                actions.push(Action::Publish(*key));
            } else if row.state == State::Held {
                row.hold(place, now_ms);
            }
        }
    }
}
