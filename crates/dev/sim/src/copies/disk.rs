//! The files of one agent on the disk of one machine.

use std::{
    fmt,
    ops::{BitAnd, BitOr, BitOrAssign, Sub},
};

use fleet_types::{Numbering, Owner, Standing, StateNumber};

/// A set of an agent's writes, which have the numbers 0 to 127.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Writes(u128);

impl Writes {
    pub(super) const NONE: Self = Self(0);

    /// Returns the set with one write; none if the number is too high.
    pub(super) fn only(write: u32) -> Option<Self> {
        1_u128.checked_shl(write).map(Self)
    }

    pub(super) fn is_empty(self) -> bool {
        self == Self::NONE
    }

    pub(super) fn contains(self, other: Self) -> bool {
        (other - self).is_empty()
    }
}

impl BitOr for Writes {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Writes {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl BitAnd for Writes {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for Writes {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl fmt::Display for Writes {
    /// Prints ranges, such as `[0-7 9-9]`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        let mut ranges = Vec::new();
        while rest != 0 {
            let first = rest.trailing_zeros();
            let end = first + (rest >> first).trailing_ones();
            ranges.push(format!("{first}-{}", end - 1));
            rest &= u128::MAX.checked_shl(end).unwrap_or(0);
        }
        write!(f, "[{}]", ranges.join(" "))
    }
}

#[derive(Clone)]
pub(super) struct Home {
    pub(super) generation: u64,
    pub(super) numbering: Numbering,
    pub(super) writes: Writes,
    /// The writes that outlast a power cut.
    pub(super) synced: Writes,
    /// True if the HOME comes from an old image of the disk. Only the judge reads this.
    pub(super) went_back: bool,
}

impl Home {
    pub(super) fn number(&self) -> StateNumber {
        self.numbering.last.max(StateNumber::start_of(self.generation, 0))
    }

    pub(super) fn new(generation: u64, writes: Writes) -> Self {
        let numbering = Numbering::new(generation);
        Self { generation, numbering, writes, synced: writes, went_back: false }
    }
}

/// A copy with its label.
#[derive(Clone, Copy)]
pub(super) struct Kept {
    pub(super) number: StateNumber,
    pub(super) acknowledged: StateNumber,
    pub(super) writes: Writes,
    /// Set if the agent did not run during the round.
    pub(super) is_final: bool,
    /// The daemon that served the round.
    pub(super) served_by: u64,
    /// True time at which the copy was equal to the HOME.
    pub(super) current_ms: u64,
    /// That time on the keeper's calendar, as the label stores it.
    pub(super) calendar_ms: u64,
    /// That time as the keeper's daemon believes it. A new daemon asks the calendar.
    pub(super) believed_ms: u64,
}

impl Kept {
    /// Returns a state without writes that is current at `now_ms`.
    pub(super) fn empty(now_ms: u64) -> Self {
        Self {
            number: StateNumber::default(),
            acknowledged: StateNumber::default(),
            writes: Writes::NONE,
            is_final: true,
            served_by: 0,
            current_ms: now_ms,
            calendar_ms: now_ms,
            believed_ms: now_ms,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Files {
    pub(super) home: Option<Home>,
    pub(super) copy: Option<Kept>,
}

impl Files {
    /// Returns the ranks of the HOME and of the copy.
    pub(super) fn standings(&self) -> [Option<Standing>; 2] {
        let home = self.home.as_ref().map(|home| home.generation);
        let copy = self.copy.map(|copy| copy.number.generation);
        [home, copy].map(|it| it.map(|generation| Standing { owner: Owner::Present, generation }))
    }

    /// Returns whether the HOME comes from an old image of the disk.
    pub(super) fn has_old_home(&self) -> bool {
        self.home.as_ref().is_some_and(|home| home.went_back)
    }

    pub(super) fn in_home(&self) -> Writes {
        self.home.as_ref().map_or(Writes::NONE, |home| home.writes)
    }

    pub(super) fn in_copy(&self) -> Writes {
        self.copy.map_or(Writes::NONE, |copy| copy.writes)
    }

    pub(super) fn in_newest(&self) -> Writes {
        let [home, copy] = self.standings();
        if copy > home { self.in_copy() } else { self.in_home() }
    }

    pub(super) fn in_any(&self) -> Writes {
        self.in_home() | self.in_copy()
    }

    pub(super) fn lose_unsynced(&mut self) {
        if let Some(home) = &mut self.home {
            home.writes = home.synced;
        }
    }
}
