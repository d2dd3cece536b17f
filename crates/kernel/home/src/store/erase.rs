//! Erases the states of purged agents.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    time::SystemTime,
};

use super::{HomeStore, StoreError, work::Work};
use crate::{error::At, trash::Trash, tree::Tree};

impl HomeStore {
    /// Erases the HOME, the copy and the points, except those of agents with a uid of at least
    /// `below_uid`. None of the purged agents may run. This needs no room.
    pub fn erase(&self, below_uid: u32) -> Result<(), StoreError> {
        if !self.store.exists() && !self.home.exists() {
            return Ok(());
        }
        let mut work: Work = match Work::start_unrecovered(self) {
            Err(error) if error.lacks_room() && !self.store.exists() => {
                return self.erase_bare_home(below_uid);
            }
            work => work?,
        };
        for point in self.points() {
            match point.name.as_str() {
                "home" if self.owner_of_home() < below_uid => work.discard(&self.home)?,
                "home" | "copy" => {}
                name if point.uid < below_uid => work.delete_point(name)?,
                _ => {}
            }
        }
        // A first copy that is not complete has files, but no label.
        if self.copy_label().is_none_or(|copy| copy.uid < below_uid) {
            work.discard_copy()?;
        }
        work.discard_uploads()?;
        work.discard_arriving()?;
        work.delete(super::expiry::HELD)?;
        if !self.home.exists() {
            work.delete(super::numbers::NUMBERS)?;
        }
        work.discard_leftovers()?;
        work.discard_unlabelled_points()?;
        work.update_ages(SystemTime::now());
        let trash = self.path("trash");
        work.trash.empty().at(&trash)?;
        // The caller confirms the purge next, so a power cut must not bring the files back.
        let synced = File::open(&self.store).and_then(|it| Ok(rustix::fs::syncfs(it)?));
        synced.at(&self.store)?;
        for directory in [trash, self.path("points"), self.store.clone()] {
            // A directory that is not empty stays.
            let _ = fs::remove_dir(directory);
        }
        Ok(())
    }

    /// Erases a HOME that has no store, without creating the store.
    fn erase_bare_home(&self, below_uid: u32) -> Result<(), StoreError> {
        let Some((fleet, name)) = self.home.parent().zip(self.home.file_name()) else {
            return Ok(());
        };
        if self.owner_of_home() < below_uid {
            let fleet: Tree = Tree::new(fleet).at(fleet)?;
            let mut trash: Trash = Trash::ABSENT;
            trash.remove(fleet.root(), name.as_encoded_bytes()).at(&self.home)?;
            rustix::fs::syncfs(fleet.root()).at(&self.home)?;
        }
        Ok(())
    }

    /// Returns the uid of the agent whose HOME is here.
    ///
    /// A HOME without a label may belong to a new agent that is starting.
    fn owner_of_home(&self) -> u32 {
        match self.home_label() {
            Some(label) => label.uid,
            None => fs::metadata(&self.home).map_or(0, |about| about.uid()),
        }
    }
}
