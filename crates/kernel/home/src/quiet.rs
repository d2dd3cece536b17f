//! Finds out without a round that a running agent has not changed its HOME.
//!
//! Guarantee: [`Index::verify`] compares the same paths as a round's first pass, so a copy that
//! passes is as current as after a round. A file that is mapped for writing never passes, because
//! only its content shows a change. The call needs no list of processes: the first write through a
//! new mapping and the start of an asynchronous write both change the times of an unwatched file.

use rustix::fs::fstat;

use crate::{
    Index,
    finding::Subject,
    index::Files,
    marks::{Mark, Marks},
    source::SWEEP_ROUNDS,
    tree::{Seen, Tree},
    watch::Watch,
};

/// Returns whether all marked paths have the attributes with which a round has read them.
fn are_current(subject: &Subject, files: &Files, marks: &Marks) -> bool {
    let Ok(tree) = Tree::new(&subject.home) else { return false };
    let is_same_home = fstat(tree.root())
        .is_ok_and(|root| root.st_dev == subject.device && root.st_ino == subject.inode);
    let is_current = |(path, mark): (&[u8], Mark)| {
        let Ok(Some(Seen::Entry(about))) = tree.look(path, &subject.skip) else { return false };
        let origin = files.get(path).and_then(|entry| entry.origin);
        mark == Mark::default() && origin.is_some_and(|origin| origin.is_current(&about, true))
    };
    is_same_home && !marks.needs_walk && marks.iter().all(is_current)
}

impl Index {
    /// Returns whether the kernel has reported no change since the last round. This reads no file.
    pub fn has_no_events(&self) -> bool {
        self.tracking.has_no_events()
    }

    /// Returns whether HOME is still equal to the copy.
    ///
    /// The call stands for a number of `rounds`, and compares their share of all files besides the
    /// unwatched ones.
    pub fn verify(&mut self, rounds: usize) -> bool {
        let Self { files, tracking } = self;
        tracking.unwatched.take_events();
        if tracking.unwatched.needs_proof() || tracking.unwatched.are_many() {
            // Only a round can watch the files, and the node paces rounds by their cost.
            return false;
        }
        let mut marks = std::mem::take(&mut tracking.unsent);
        let share = (files.len() * rounds.min(SWEEP_ROUNDS)).div_ceil(SWEEP_ROUNDS);
        tracking.sweep(files, share, &mut marks);
        // Each pass finds these paths anew, so they need not outlast the call.
        let mut unreported = Marks::default();
        tracking.mark_mapped(files, &mut unreported);
        tracking.unwatched.mark(files, &mut unreported);
        let is_current = |subject: &Subject| {
            are_current(subject, files, &marks) && are_current(subject, files, &unreported)
        };
        let is_equal =
            tracking.subject.as_ref().is_some_and(is_current) && tracking.has_no_events();
        if !is_equal {
            tracking.unsent = marks;
        }
        tracking.is_settled = is_equal;
        is_equal
    }

    /// Returns whether [`Index::verify`] is worth a call. This waits for no flood of events.
    pub fn seems_unchanged(&self) -> bool {
        let Self { files, tracking } = self;
        let is_copied = |inode: &u64| files.names_of(*inode).next().is_some();
        tracking.is_settled
            && !tracking.mappings.writable.iter().any(is_copied)
            && tracking.watch.as_ref().is_some_and(Watch::seems_quiet)
    }

    /// Calls `tell` as soon as [`Index::has_writes`] holds, and drops the function of an earlier
    /// call. `tell` must not block, because the events of other HOMEs wait for it.
    pub fn on_write(&self, tell: impl FnOnce() + Send + 'static) {
        if let Some(watch) = &self.tracking.watch
            && let Some(subject) = &self.tracking.subject
        {
            watch.on_write(&subject.skip, Box::new(tell));
        }
    }
}
