//! Numbers the states of a HOME, so that no choice between two states reads a calendar.
//!
//! # Problem
//! A counter on the disk of a HOME goes back together with that disk. It then hands out numbers
//! that other states have already.
//!
//! # Choice
//! A number begins with the agent's generation and the node's epoch. The log raises the epoch at
//! each boot, whatever the disk says. The HOME remembers where its numbers have jumped.
//!
//! # Guarantees
//! - Within an epoch, a state has everything that the states with lower numbers have.
//! - A copy whose number lies within a jump has writes that the HOME lacks.
//! - No acknowledgement has left a HOME in an epoch after that of [`Numbering::acknowledged`].
//!
//! Example: a keeper has round 38 of epoch 4. The node returns in epoch 6, with a disk whose last
//! round is round 10 of epoch 4. The HOME jumps from there to epoch 6, and round 38 lies between.

use alloc::vec::Vec;

/// Number of the latest gaps that a HOME remembers.
const GAPS_MAX: usize = 4;

/// The number of a state of a HOME. The higher of two numbers belongs to the later state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateNumber {
    /// Generation under which the agent used the HOME.
    pub generation: u64,
    /// Epoch of the agent's node.
    pub epoch: u64,
    /// Count of the states in that epoch, from 1 on. Releases before 0.7.0 counted none, and have 0.
    pub round: u64,
}

impl StateNumber {
    /// Returns the number before all numbers of a generation and an epoch.
    pub fn start_of(generation: u64, epoch: u64) -> Self {
        Self { generation, epoch, round: 0 }
    }

    /// Returns epoch and round if the number is of `generation`, and otherwise zeros.
    pub fn within(self, generation: u64) -> (u64, u64) {
        if self.generation == generation { (self.epoch, self.round) } else { (0, 0) }
    }

    /// Returns whether a state with this number and these `gaps` has the writes of `earlier`.
    pub fn includes(self, earlier: Self, gaps: &[Gap]) -> bool {
        self >= earlier && !gaps.iter().any(|gap| gap.contains(earlier))
    }
}

/// Numbers that a HOME has skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Gap {
    /// The HOME's last number before the gap.
    pub after: StateNumber,
    /// The start of the epoch in which the HOME went on.
    pub before: StateNumber,
}

impl Gap {
    /// Returns whether a state has writes that the HOME with this gap lacks.
    pub fn contains(self, state: StateNumber) -> bool {
        state.round > 0 && self.after < state && state < self.before
    }
}

/// The numbers that one HOME has handed out. They lie on the same disk as the HOME.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Numbering {
    /// The highest number.
    pub last: StateNumber,
    /// The latest gaps below that number, the oldest first.
    pub gaps: Vec<Gap>,
    /// The highest number of the latest epoch in which an acknowledgement has left the HOME.
    pub acknowledged: StateNumber,
}

impl Numbering {
    /// Returns the numbering of a HOME that no round has read under `generation`.
    pub fn new(generation: u64) -> Self {
        Self { last: StateNumber::start_of(generation, 0), ..Self::default() }
    }

    fn gap_until(&self, present: StateNumber) -> Option<Gap> {
        (self.last < present).then_some(Gap { after: self.last, before: present })
    }

    /// Returns all gaps, with the one up to the `present` generation and epoch.
    pub fn gaps_until(&self, present: StateNumber) -> impl Iterator<Item = Gap> + '_ {
        self.gaps.iter().copied().chain(self.gap_until(present))
    }

    /// Hands out the next number of the `present` generation and epoch. It must be on disk before
    /// another node learns it.
    pub fn next(&mut self, present: StateNumber) -> StateNumber {
        if let Some(gap) = self.gap_until(present) {
            self.gaps.push(gap);
            self.gaps.drain(..self.gaps.len().saturating_sub(GAPS_MAX));
            self.last = present;
        }
        self.last.round += 1;
        if self.acknowledged > present {
            self.acknowledged = self.last;
        }
        self.last
    }

    /// Notes that an acknowledgement is about to leave in the `present` generation and epoch. The
    /// note must be on disk first.
    pub fn acknowledge(&mut self, present: StateNumber) {
        self.acknowledged = if self.last > present { self.last } else { self.next(present) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_went_back_repeats_no_number_and_knows_what_it_lacks() {
        let mut home = Numbering::new(1);
        let early = home.next(StateNumber::start_of(1, 4));
        let mut image = home.clone();
        let late = home.next(StateNumber::start_of(1, 4));
        let booted = StateNumber::start_of(1, 6);
        let lacks = |home: &Numbering, state| home.gaps_until(booted).any(|it| it.contains(state));
        assert!(!lacks(&home, late) && lacks(&image, late) && !lacks(&image, early));

        let resumed = image.next(booted);
        assert!(resumed > late && lacks(&image, late) && !lacks(&image, resumed));
        assert!(!lacks(&Numbering::new(1), StateNumber::start_of(1, 0)), "a copy of 0.6.0");
    }

    #[test]
    fn only_an_epoch_with_an_acknowledgement_raises_the_acknowledged_number() {
        let mut home = Numbering::new(1);
        home.acknowledge(StateNumber::start_of(1, 4));
        let last_of_epoch = home.next(StateNumber::start_of(1, 4));
        home.next(StateNumber::start_of(1, 6));
        assert_eq!(home.acknowledged, last_of_epoch);
        home.acknowledge(StateNumber::start_of(1, 7));
        assert_eq!(home.acknowledged, StateNumber { generation: 1, epoch: 7, round: 1 });
    }
}
