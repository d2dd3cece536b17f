//! Hands states to a backup, and takes states from a backup.
//!
//! All directories here must lie on the file system of the HOMEs.

use std::{
    fs::File,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use fleet_proto::host::Point;

use super::{CopyLabel, HomeLabel, HomeStore, Origin, StoreError, to_ms, work::Work};
use crate::{Skip, error::At, folding::fold};

/// Waits until all files in a directory are on disk.
fn sync(directory: &Path) -> Result<(), StoreError> {
    let synced = File::open(directory).and_then(|it| Ok(rustix::fs::syncfs(it)?));
    Ok(synced.at(directory)?)
}

impl HomeStore {
    /// Makes the new directory `to` with the files of the copy. Later updates of the copy do not
    /// change these files. The caller must not change them either, because they are hard links.
    ///
    /// The directory is folded for restic, see [`crate::unfold`]. The size of the returned state is
    /// the room that a restore needs.
    pub fn link_copy(&self, to: &Path) -> Result<Point, StoreError> {
        let mut work = Work::start(self)?;
        let copy = self.copy_label().ok_or_else(|| StoreError::NoState { state: "copy".into() })?;
        let new = work.link(&self.path("copy"), &Skip::default())?;
        let bytes: u64 = fold(&new)?;
        std::fs::rename(new, to).at(to)?;
        let CopyLabel { uid, generation, synced, .. } = copy;
        Ok(Point {
            name: "copy".into(),
            at_ms: to_ms(synced),
            generation,
            bytes,
            uid,
            is_replaced: false,
        })
    }

    /// Makes `directory` the HOME of an agent that does not run here.
    ///
    /// Returns the name of the point that has the replaced HOME; none if there was no HOME.
    pub fn adopt_home(
        &self,
        directory: &Path,
        label: HomeLabel,
    ) -> Result<Option<String>, StoreError> {
        sync(directory)?;
        let mut work = Work::start(self)?;
        work.give(directory, label.uid)?;
        work.replace_home(directory, label, 0)
    }

    /// Returns whether the HOME or the copy on this node is newer than `state`.
    pub fn has_newer(&self, state: &Point) -> bool {
        let rank = |it: &Point| (it.uid, it.generation, it.at_ms);
        self.points()
            .iter()
            .any(|it| matches!(&*it.name, "home" | "copy") && rank(it) > rank(state))
    }

    /// Returns whether the copy has `state`, for instance from a restore that was interrupted.
    pub fn has_copy_of(&self, state: &Point) -> bool {
        self.copy_label().is_some_and(|copy| {
            (copy.uid, copy.generation, to_ms(copy.synced))
                == (state.uid, state.generation, state.at_ms)
        })
    }

    /// Makes points of the HOME and the copy, so that no agent starts with either of them.
    pub fn leave_all(&self) -> Result<(), StoreError> {
        let mut work: Work = Work::start(self)?;
        work.leave_copy()?;
        work.leave_home().map(drop)
    }

    /// Makes `directory`, which has `state`, the copy. The present copy becomes a point.
    pub fn adopt_copy(&self, directory: &Path, state: &Point) -> Result<(), StoreError> {
        sync(directory)?;
        let mut work = Work::start(self)?;
        work.leave_copy()?;
        work.discard(&self.path("copy"))?;
        work.rename(directory, &self.path("copy"))?;
        work.label_copy(&CopyLabel {
            uid: state.uid,
            generation: state.generation,
            is_final: false,
            base: 0,
            entries: 0,
            digest: None,
            is_damaged: false,
            epoch: 0,
            round: 0,
            acknowledged: (0, 0),
            bytes: state.bytes,
            origin: Origin { cluster: self.cluster, ..Origin::default() },
            synced: UNIX_EPOCH + Duration::from_millis(state.at_ms),
        })
    }
}
