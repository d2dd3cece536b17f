//! Counts the records that readers visit, so that a test can limit the work of an idle cluster.
//!
//! Only debug builds count. No decision reads a count, and counts are no part of the state.

use core::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

/// The number of visits to the records of one table.
#[derive(Default)]
pub(super) struct Visits(AtomicU64);

impl Visits {
    #[inline]
    pub(super) fn add_one(&self) {
        if cfg!(debug_assertions) {
            // An atomic addition would slow the simulations down. The tests that count have one
            // reader at a time.
            self.0.store(self.count() + 1, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Clone for Visits {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Visits {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Visits {}

impl fmt::Debug for Visits {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("..")
    }
}

/// An iterator that counts each item as a visit.
#[derive(Clone)]
pub struct Visiting<'a, I> {
    pub(super) items: I,
    pub(super) visits: &'a Visits,
}

impl<I: DoubleEndedIterator> Iterator for Visiting<'_, I> {
    type Item = I::Item;

    #[inline]
    fn next(&mut self) -> Option<I::Item> {
        self.items.next().inspect(|_| self.visits.add_one())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.items.size_hint()
    }

    fn last(mut self) -> Option<I::Item> {
        self.next_back()
    }
}

impl<I: DoubleEndedIterator> DoubleEndedIterator for Visiting<'_, I> {
    fn next_back(&mut self) -> Option<I::Item> {
        self.items.next_back().inspect(|_| self.visits.add_one())
    }
}

impl<I: DoubleEndedIterator + ExactSizeIterator> ExactSizeIterator for Visiting<'_, I> {}
