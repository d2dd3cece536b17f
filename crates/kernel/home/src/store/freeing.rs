//! Measures the files of an agent, and frees the room of those that the caller can do without.
//!
//! The methods that return `bool` do not wait for other operations, because the caller's knowledge
//! of other nodes would age meanwhile. They return false if they have changed nothing.

use std::{
    collections::{HashMap, HashSet},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use fleet_proto::host::Point;
use rustix::fs::fstat;

use super::{HomeStore, StoreError, retention::LEFT, work::Work};
use crate::{
    Skip,
    attributes::{self, Attributes, Kind},
    error::{At, FileError},
    journal,
    left_out::Reason,
    room::ENTRY_BYTES,
    tree::{Seen, Tree, split},
};

/// Adds up the room of files. A file with several names counts once.
#[derive(Default)]
pub(super) struct Meter(HashSet<u64>);

impl Meter {
    /// Returns the room that `start` and the files below it take, in bytes.
    pub(super) fn below(&mut self, tree: &Tree, start: &[u8], skip: &Skip) -> u64 {
        let mut bytes: u64 = 0;
        // Files that cannot be read count for nothing.
        let _ = tree.walk_from::<FileError>(start, skip, &mut |_, seen| {
            if let Seen::Entry(it) = seen
                && (it.kind != Kind::File || it.links < 2 || self.0.insert(it.inode))
            {
                bytes += it.stored.max(1).next_multiple_of(ENTRY_BYTES);
            }
            Ok(())
        });
        bytes
    }

    fn directory(&mut self, path: &Path, skip: &Skip) -> u64 {
        Tree::new(path).map_or(0, |tree| self.below(&tree, b"", skip))
    }
}

/// Passes each name of a file below `directory` to `visit`.
fn each_file(directory: &Path, mut visit: impl FnMut(&Attributes)) -> Result<(), FileError> {
    Tree::new(directory).at(directory)?.walk(&Skip::default(), &mut |_, about| {
        if about.kind == Kind::File {
            visit(about);
        }
        Ok(())
    })
}

/// Files by inode. `links` counts only the names that were not seen yet.
type Files = HashMap<u64, Attributes>;

impl HomeStore {
    /// Returns the files of the copy, each with the number of its names outside the copy.
    fn files_of_copy(&self) -> Result<Files, FileError> {
        let mut files: Files = Files::new();
        each_file(&self.path("copy"), |about| {
            let file: &mut Attributes = files.entry(about.inode).or_insert(*about);
            file.links = file.links.saturating_sub(1);
        })?;
        Ok(files)
    }

    /// Returns the size of the files of the copy that no point shares, in bytes.
    pub fn unshared_copy_bytes(&self) -> u64 {
        let files: Files = self.files_of_copy().unwrap_or_default();
        files.values().filter(|it| it.links == 0).map(|it| it.stored).sum()
    }

    /// Returns the room that the HOME takes without the files in `skip`, in bytes.
    pub fn home_bytes(&self, skip: &Skip) -> u64 {
        Meter::default().directory(&self.home, skip)
    }

    /// Returns the room of the copy, and the room that the points take in addition, in bytes.
    pub fn stored_bytes(&self) -> [u64; 2] {
        let mut meter: Meter = Meter::default();
        ["copy", "points"].map(|name| meter.directory(&self.path(name), &Skip::default()))
    }

    /// Returns the size of a journal that is not applied yet, in bytes.
    pub fn journal_bytes(&self) -> u64 {
        self.path(journal::COMPLETE).metadata().map_or(0, |about| about.len())
    }

    /// Runs `free` unless another operation runs, and then empties the trash.
    fn try_freeing(
        &self,
        free: impl FnOnce(&mut Work) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let Some(mut work) = Work::try_start(self)? else { return Ok(false) };
        let has_changed: bool = free(&mut work)?;
        work.empty_trash()?;
        Ok(has_changed)
    }

    /// Deletes the files of interrupted operations, and a first copy that is not complete.
    pub fn drop_leftovers(&self) -> Result<bool, StoreError> {
        self.try_freeing(|work| {
            if matches!(self.path("copy.json").try_exists(), Ok(false)) {
                work.discard_copy()?;
            }
            work.discard_leftovers()?;
            work.discard_unlabelled_points().map(|()| true)
        })
    }

    /// Deletes the copy, if it is of this agent and generation. The points stay.
    pub fn drop_copy(&self, uid: u32, generation: u64) -> Result<bool, StoreError> {
        self.try_freeing(|work| match self.copy_label() {
            Some(it) if (it.uid, it.generation) == (uid, generation) => {
                work.discard_copy().map(|()| true)
            }
            _ => Ok(false),
        })
    }

    /// Makes points of the agent's HOME and copy, if they are older than `generation`.
    ///
    /// Such a state may have changes that no later state has. As a point, the state follows the
    /// agent's copy to its keeper, and can be dropped here afterwards.
    pub fn retire_older(&self, uid: u32, generation: u64) -> Result<bool, StoreError> {
        self.try_freeing(|work| {
            let has_home: bool =
                self.home_label().is_some_and(|it| it.uid == uid && it.generation < generation);
            let has_copy: bool =
                self.copy_label().is_some_and(|it| it.uid == uid && it.generation < generation);
            if has_copy {
                match work.recover() {
                    // A copy that is half changed is no state that the agent ever had.
                    Err(error) if error.lacks_room() => work.discard_copy()?,
                    recovered => recovered.and_then(|()| work.leave_copy())?,
                }
            }
            if has_home {
                work.leave_home()?;
            }
            Ok(has_home || has_copy)
        })
    }

    /// Deletes those of `points` that this node has.
    pub fn drop_points(&self, points: &[Point]) -> Result<bool, StoreError> {
        self.try_freeing(|work| {
            let mut found: Vec<Point> = self.made_points();
            found.retain(|point| points.contains(point));
            found.iter().try_for_each(|point| work.delete_point(&point.name))?;
            Ok(!found.is_empty())
        })
    }

    /// Deletes all points, and returns their number. This waits for other operations.
    pub fn remove_points(&self) -> Result<usize, StoreError> {
        if !self.store.exists() {
            return Ok(0);
        }
        let mut work: Work = Work::start_unrecovered(self)?;
        let names: Vec<String> = self.point_names();
        names.iter().try_for_each(|name| work.delete_point(name))?;
        work.discard_arriving()?;
        work.empty_trash()?;
        Ok(names.len())
    }

    /// Deletes the files in `skip` from a point that was a HOME. Other points never had such files.
    /// Returns false only if the caller should try again.
    pub fn trim_point(&self, name: &str, skip: &Skip) -> Result<bool, StoreError> {
        if !name.starts_with(LEFT.prefix) || *skip == Skip::default() {
            return Ok(true);
        }
        self.try_freeing(|work| {
            let directory: PathBuf = self.state_path(name);
            let tree: Tree = Tree::new(&directory).at(&directory)?;
            let mut skipped: Vec<Vec<u8>> = Vec::new();
            tree.walk_from::<StoreError>(b"", skip, &mut |path, seen| {
                skipped
                    .extend(matches!(seen, Seen::LeftOut(Reason::Skipped)).then(|| path.to_vec()));
                Ok(())
            })?;
            for path in &skipped {
                let parent: OwnedFd = tree.directory(split(path).0).at_inner(path)?;
                let about: Attributes = Attributes::new(&fstat(&parent).at_inner(path)?);
                work.trash.remove(&parent, split(path).1).at_inner(path)?;
                attributes::set(parent, about.uid, about.mode, about.modified_ns).at_inner(path)?;
            }
            Ok(true)
        })
    }
}
