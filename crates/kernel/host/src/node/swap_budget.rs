//! Counts the bytes that the machine writes to swap, because each write wears its disk.

use std::{collections::VecDeque, time::Duration};

/// Length of the time to which a budget applies.
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Length of the periods whose writes are stored.
const HOUR: Duration = Duration::from_secs(3_600);

/// The writes of the last day.
#[derive(Default)]
pub(crate) struct SwapBudget {
    /// Bytes written in each of the last hours, the present one last.
    hours: VecDeque<u64>,
    /// Time that has passed of the present hour.
    into_hour: Duration,
    /// Bytes written beyond an even pace.
    ahead_bytes: u64,
    /// Bytes that may be written in a day.
    pub(crate) bytes_per_day: u64,
}

impl SwapBudget {
    /// Notes that the machine has written `bytes` during the time `passed`.
    pub(crate) fn note(&mut self, bytes: u64, passed: Duration) {
        let earned = u128::from(self.bytes_per_day) * passed.as_millis() / DAY.as_millis();
        let earned = u64::try_from(earned).unwrap_or(u64::MAX);
        // Without a limit, one bad hour would stop the trimming for days.
        self.ahead_bytes =
            (self.ahead_bytes + bytes).saturating_sub(earned).min(self.bytes_per_day);
        self.into_hour += passed;
        match self.hours.back_mut() {
            Some(present) if self.into_hour < HOUR => *present += bytes,
            _ => {
                self.into_hour = Duration::ZERO;
                self.hours.push_back(bytes);
            }
        }
        if self.hours.len() > 24 {
            self.hours.pop_front();
        }
    }

    /// Returns the bytes written in the last 24 hours.
    pub(crate) fn day_bytes(&self) -> u64 {
        self.hours.iter().sum()
    }

    /// Returns whether the writes are half a day ahead of the budget's pace.
    ///
    /// The first page-out of an agent writes all its memory at once, so the pace cannot be even.
    pub(crate) fn is_spent(&self) -> bool {
        self.ahead_bytes > self.bytes_per_day / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_that_obeys_keeps_the_pace_after_its_first_day() {
        let mut budget = SwapBudget { bytes_per_day: 240_000, ..SwapBudget::default() };
        let mut write_for_a_day = || {
            for _ in 0..24 * 60 {
                let bytes = if budget.is_spent() { 0 } else { 1_000 };
                budget.note(bytes, Duration::from_secs(60));
            }
            budget.day_bytes()
        };
        assert!((350_000..=361_000).contains(&write_for_a_day()));
        assert!((228_000..=241_000).contains(&write_for_a_day()));
    }
}
