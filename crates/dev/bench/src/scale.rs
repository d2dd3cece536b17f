//! Chooses between a measurement and a tiny run, which only shows that a benchmark works.

/// The size of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scale {
    Full,
    Tiny,
}

impl Scale {
    /// Returns the value for this size.
    pub(crate) fn pick<T>(self, full: T, tiny: T) -> T {
        if self == Self::Full { full } else { tiny }
    }

    /// Returns whether a goal for time or memory passes. A tiny run has no such goals.
    pub(crate) fn passes(self, is_met: bool) -> bool {
        is_met || self == Self::Tiny
    }
}
