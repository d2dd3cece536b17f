//! Mistakes that a unit test plants in its own thread, to prove that another test can fail.

use core::cell::Cell;

/// A mistake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// The bounds of a fleet are checked for new agents, but not after an edit.
    BoundsIgnoreEdits,
    /// The purge of a fleet leaves its secrets.
    PurgeKeepsSecrets,
}

thread_local! {
    static PLANTED: Cell<Option<Mistake>> = const { Cell::new(None) };
}

impl Mistake {
    /// Returns the result of `work` under this mistake.
    pub(crate) fn during<T>(self, work: impl FnOnce() -> T) -> T {
        PLANTED.set(Some(self));
        let result = work();
        PLANTED.set(None);
        result
    }

    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}
