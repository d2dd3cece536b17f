//! Knows the files that may change without an event in their directories.
//!
//! Problem: the kernel reports a write to the directory of the name by which the file was opened.
//! That name may be skipped or gone. It reports no write through a mapping or by `io_submit`, and
//! before Linux 6.5 none by `splice`. All these writes change the file's times, but a large HOME
//! has too many files to compare before each acknowledgement.
//!
//! Choice: a file counts as *unwatched*, and has its times compared, unless the node can prove that
//! nobody writes to it. The proof has three steps:
//!
//! 1. The file gets a watch of its own, which reports its next opening or change by any name.
//! 2. A pass compares the file.
//! 3. A freeze shows that no process has the file open for writing.
//!
//! The first event ends the watch and the proof. A full queue, a lack of watches and a descriptor
//! that the node cannot examine all leave files unwatched, so they cost time and never a write.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use crate::{
    Watcher,
    index::Files,
    marks::{Mark, Marks},
    tree::Tree,
    watch::Watch,
};

/// Number of files whose comparison is too long for a freeze. They take about 40 ms.
const MANY_FILES: usize = 10_000;
/// Pause after a proof has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(60);

/// The regular files of one copy, by their inodes in HOME.
#[derive(Debug, Default)]
pub(crate) struct Unwatched {
    /// None while every pass walks through HOME.
    watch: Option<Watch>,
    inodes: BTreeSet<u64>,
    /// Those of `inodes` that have a watch, and wait for the freeze.
    candidates: BTreeSet<u64>,
    /// The files with a proof.
    watched: BTreeSet<u64>,
    /// Number of the files that were open for writing at the last proof.
    open: usize,
    /// Number of further files that are not worth a proof.
    few: usize,
    failed: Option<Instant>,
}

impl Unwatched {
    /// Begins without a proof for any of `files`.
    pub(crate) fn new(watcher: &Watcher, files: &Files) -> Self {
        let watch: Option<Watch> = Some(watcher.watch_of_files());
        Self { watch, inodes: files.inodes().collect(), few: watcher.few_files, ..Self::default() }
    }

    /// Adds a file that a round reads.
    pub(crate) fn add(&mut self, inode: u64) {
        self.candidates.remove(&inode);
        self.watched.remove(&inode);
        self.inodes.insert(inode);
    }

    /// Forgets the files that are gone. `files` must be no draft, because a failed round restores
    /// removed entries.
    pub(crate) fn forget_removed(&mut self, files: &Files) {
        self.inodes.retain(|inode| files.names_of(*inode).next().is_some());
        self.candidates.clear();
    }

    /// Ends the proofs of the files that somebody has opened or changed.
    pub(crate) fn take_events(&mut self) {
        let Some(watch) = &mut self.watch else { return };
        let events: Marks = watch.take();
        if events.needs_walk {
            *watch = watch.successor();
            self.candidates.clear();
            self.inodes.append(&mut self.watched);
        }
        for inode in events.iter().filter_map(|(key, _)| key.try_into().ok()) {
            self.add(u64::from_ne_bytes(inode));
        }
    }

    /// Marks all unwatched files for a comparison, and returns their number.
    pub(crate) fn mark(&self, files: &Files, marks: &mut Marks) -> usize {
        let paths = self.inodes.iter().flat_map(|inode| files.names_of(*inode));
        paths.for_each(|path| marks.add(path.clone(), Mark::default()));
        self.inodes.len()
    }

    /// Returns whether the comparison of all unwatched files is too long for a freeze.
    pub(crate) fn are_many(&self) -> bool {
        self.watch.is_some() && self.inodes.len() > MANY_FILES
    }

    /// Returns whether a proof would save enough comparisons.
    pub(crate) fn needs_proof(&self) -> bool {
        self.watch.is_some()
            && self.inodes.len() > self.open + self.few
            && self.failed.is_none_or(|at| at.elapsed() >= FAILED_PAUSE)
    }

    /// Takes the first step of a proof for all files. Calls `go_on` for each of them.
    pub(crate) fn watch_all<E>(
        &mut self,
        tree: &Tree,
        files: &Files,
        mut go_on: impl FnMut() -> Result<(), E>,
    ) -> Result<(), E> {
        self.take_events();
        let Some(watch) = &self.watch else { return Ok(()) };
        for inode in &self.inodes {
            go_on()?;
            let Some(path) = files.names_of(*inode).next() else { continue };
            match watch.add_file(tree, path, *inode) {
                Ok(true) => drop(self.candidates.insert(*inode)),
                Ok(false) => {}
                Err(_) => {
                    self.failed = Some(Instant::now());
                    break;
                }
            }
        }
        Ok(())
    }

    /// Takes the last step of a proof, if one is under way. `list_open` returns the files that the
    /// frozen agent has open for writing, or none if it cannot name them all.
    pub(crate) fn prove(&mut self, list_open: impl FnOnce() -> Option<BTreeSet<u64>>) {
        if self.candidates.is_empty() {
            return;
        }
        let candidates: BTreeSet<u64> = std::mem::take(&mut self.candidates);
        let Some(open) = list_open() else {
            self.failed = Some(Instant::now());
            return;
        };
        for inode in candidates.difference(&open) {
            self.inodes.remove(inode);
            self.watched.insert(*inode);
        }
        self.open = self.inodes.intersection(&open).count();
    }
}
