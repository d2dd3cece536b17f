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
use crate::{Skip, error::At};

/// Waits until all files in a directory are on disk.
fn sync(directory: &Path) -> Result<(), StoreError> {
    let synced = File::open(directory).and_then(|it| Ok(rustix::fs::syncfs(it)?));
    Ok(synced.at(directory)?)
}

impl HomeStore {
    /// Makes the new directory `to` with the files of the copy. Later updates of the copy do not
    /// change these files. The caller must not change them either, because they are hard links.
    pub fn link_copy(&self, to: &Path) -> Result<Point, StoreError> {
        let mut work = Work::start(self)?;
        let copy = self.copy_label().ok_or_else(|| StoreError::NoState { state: "copy".into() })?;
        let new = work.link(&self.path("copy"), &Skip::default())?;
        std::fs::rename(new, to).at(to)?;
        let CopyLabel { uid, generation, bytes, synced, .. } = copy;
        Ok(Point { name: "copy".into(), at_ms: to_ms(synced), generation, bytes, uid })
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

    /// Makes `directory`, which has `state`, the copy. The present copy becomes a point.
    ///
    /// Returns false and changes nothing if this node has a state that is as new.
    pub fn adopt_copy(&self, directory: &Path, state: &Point) -> Result<bool, StoreError> {
        let rank = |it: &Point| (it.uid, it.generation, it.at_ms);
        let mut present = self.points().into_iter();
        if present.any(|it| matches!(&*it.name, "home" | "copy") && rank(&it) >= rank(state)) {
            return Ok(false);
        }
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
            bytes: state.bytes,
            origin: Origin { cluster: self.cluster, ..Origin::default() },
            synced: UNIX_EPOCH + Duration::from_millis(state.at_ms),
        })?;
        Ok(true)
    }
}
