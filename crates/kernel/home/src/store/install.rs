//! Replaces the HOME of an agent.

use std::{
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use fleet_types::Numbering;

use super::{
    CopyLabel, HomeLabel, HomeStore, Imported, Origin, StoreError,
    labels::PointLabel,
    retention::LEFT,
    to_ms, unless_missing,
    work::{NEW, Work},
};
use crate::{Skip, archive, error::At};

/// File that exists until the runtime has checked an imported HOME.
pub(super) const IMPORTED: &str = "imported";

impl HomeStore {
    /// Makes a state the HOME of a stopped agent: `copy` or the name of a point.
    ///
    /// Returns the name of the point that has the replaced HOME; none if there was no HOME. An
    /// installed copy no longer exists as a copy; a point stays.
    pub fn install(&self, state: &str, label: HomeLabel) -> Result<Option<String>, StoreError> {
        let mut work = Work::start(self)?;
        let missing = || StoreError::NoState { state: state.into() };
        let mut left = None;
        let mut continues = 0;
        let directory = if state == "copy" {
            let copy = self.copy_label().ok_or_else(missing)?;
            let synced = to_ms(copy.synced);
            continues = if copy.is_final { copy.origin.line } else { 0 };
            // The last update of the copy may have made a point of the HOME.
            left = self
                .points()
                .into_iter()
                .find(|point| point.name.starts_with(LEFT.prefix) && point.at_ms >= synced);
            self.path("copy")
        } else {
            let mut points = self.points().into_iter();
            points.find(|point| point.name == state && state != "home").ok_or_else(missing)?;
            work.link(&self.path("points").join(state), &Skip::default())?
        };
        work.give(&directory, label.uid)?;
        let replaced = work.replace_home(&directory, label, continues)?;
        Ok(replaced.or(left.map(|point| point.name)))
    }

    /// Like [`Self::install`], for a state that does not follow from the replaced HOME.
    pub fn restore(&self, state: &str, label: HomeLabel) -> Result<Option<String>, StoreError> {
        let replaced: Option<String> = self.install(state, label)?;
        // The fetch of another node's state has made the point, just as a move does. A full disk
        // may refuse the mark, but the caller must still learn that the HOME is replaced.
        let _ = replaced.iter().try_for_each(|name| Work::start(self)?.mark_replaced(name));
        Ok(replaced)
    }

    /// Gives the HOME of an earlier agent of this name to the agent with `label`.
    pub fn inherit(&self, label: HomeLabel) -> Result<(), StoreError> {
        let mut work = Work::start(self)?;
        work.give(&self.home, label.uid)?;
        self.write_home_file(label, Origin::new_line(self.cluster, 0))
    }

    /// Makes the content of a tar archive the HOME of a stopped agent. Paths in the archive are
    /// relative to HOME.
    ///
    /// Fails if the files have more than `bytes_max` bytes.
    pub fn import(
        &self,
        archive: &mut dyn Read,
        bytes_max: u64,
        label: HomeLabel,
    ) -> Result<Imported, StoreError> {
        let mut work = Work::start(self)?;
        let new = self.path(NEW);
        fs::create_dir(&new).at(&new)?;
        let entries = archive::import(&mut work, &new, archive, bytes_max, label.uid)?;
        let mark = self.path(IMPORTED);
        fs::write(&mark, "").at(&mark)?;
        Ok(Imported { entries, replaced: work.replace_home(&new, label, 0)? })
    }

    /// Returns whether the HOME was imported, and its runtime has not checked it since.
    pub fn is_unchecked(&self) -> bool {
        self.path(IMPORTED).exists()
    }

    /// Notes that the runtime has checked the HOME.
    pub fn note_checked(&self) -> Result<(), StoreError> {
        let mark = self.path(IMPORTED);
        Ok(unless_missing(fs::remove_file(&mark)).at(&mark)?)
    }
}

impl Work {
    /// Makes `directory` the HOME, which begins a new line that `continues` another line.
    ///
    /// A crash between the two renames leaves no HOME. The caller then repeats the call.
    pub(super) fn replace_home(
        &mut self,
        directory: &Path,
        label: HomeLabel,
        continues: u64,
    ) -> Result<Option<String>, StoreError> {
        let home = self.store.home.clone();
        if let Some(fleet) = home.parent() {
            fs::create_dir_all(fleet).at(fleet)?;
        }
        let replaced = self.leave_home()?;
        replaced.iter().try_for_each(|name| self.mark_replaced(name))?;
        self.store.write_home_file(label, Origin::new_line(self.store.cluster, continues))?;
        self.rename(directory, &home)?;
        if !self.path("copy").exists() {
            self.delete("copy.json")?;
        }
        Ok(replaced)
    }

    /// Makes a point of the HOME, unless it is empty, and returns the point's name.
    pub(super) fn leave_home(&mut self) -> Result<Option<String>, StoreError> {
        let home = self.store.home.clone();
        let owner = match fs::symlink_metadata(&home) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            about => about.at(&home)?.uid(),
        };
        if fs::remove_dir(&home).is_ok() {
            self.delete("home.json")?;
            return Ok(None);
        }
        let label = self.store.home_label();
        let HomeLabel { uid, generation } =
            label.unwrap_or(HomeLabel { uid: owner, generation: 0 });
        let at_ms = to_ms(SystemTime::now());
        let label = PointLabel { uid, generation, at_ms, ..PointLabel::default() };
        let name = self.leave(&home, &label)?;
        self.delete("home.json")?;
        Ok(Some(name))
    }

    /// Makes a point of a complete copy that nothing updates any more.
    pub(crate) fn leave_copy(&mut self) -> Result<(), StoreError> {
        if let Some(copy) = self.store.copy_label() {
            self.leave(&self.path("copy"), &PointLabel::of_copy(&copy))?;
        }
        self.delete("copy.json")
    }

    /// Makes a point with the same files as the copy, because a state that does not follow from the
    /// copy is about to replace the copy.
    ///
    /// An empty copy gets no point. The copy is empty before the first start of an agent, and an
    /// operator would take its point for a HOME that was set aside.
    pub(crate) fn save_copy(&mut self, copy: &CopyLabel) -> Result<(), StoreError> {
        let directory = self.path("copy");
        if fs::read_dir(&directory).at(&directory)?.next().is_none() {
            return Ok(());
        }
        self.make_point(LEFT.prefix, copy, SystemTime::now())
    }

    /// Makes a point of a HOME that the agent has left on this node. If the HOME is newer than the
    /// copy, it replaces the copy, too.
    pub(crate) fn take_over_home(&mut self, uid: u32) -> Result<(), StoreError> {
        let is_basis =
            self.store.basis(uid).is_some_and(|basis| basis.directory == self.store.home);
        let label = self.store.home_label();
        let numbering: Numbering = self.store.numbering().unwrap_or_default();
        let generation: u64 = label.map_or(0, |it| it.generation);
        let (epoch, round) = numbering.last.within(generation);
        let used = fs::metadata(self.path("home.json")).and_then(|about| about.modified());
        let basis = label.zip(used.ok()).filter(|_| is_basis);
        let home = self.store.home.clone();
        let is_empty = fs::read_dir(&home).is_ok_and(|mut entries| entries.next().is_none());
        let new = if is_empty && basis.is_some() {
            // An empty HOME needs no point.
            home
        } else {
            let left = self.leave_home()?;
            let Some(left) = left.filter(|_| basis.is_some()) else { return Ok(()) };
            self.link(&self.path("points").join(left), &Skip::default())?
        };
        let Some((label, used)) = basis else { return Ok(()) };
        self.leave_copy()?;
        self.discard(&self.path("copy"))?;
        // The agent has changed the HOME since `used`, but it is unknown for how long.
        self.label_copy(&CopyLabel {
            uid,
            generation: label.generation,
            is_final: false,
            base: 0,
            entries: 0,
            digest: None,
            is_damaged: false,
            epoch,
            round,
            acknowledged: numbering.acknowledged.within(generation),
            bytes: 0,
            origin: Origin { cluster: self.store.cluster, ..Origin::default() },
            synced: used,
        })?;
        self.rename(&new, &self.path("copy"))?;
        self.delete("home.json")
    }
}

/// A complete state to which the changes of a copy can apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Basis {
    pub(crate) directory: PathBuf,
    inode: u64,
    generation: u64,
    /// `base` of the copy; 0 for a HOME.
    pub(crate) base: u64,
}

impl HomeStore {
    /// Returns the newest complete state of an agent's HOME: the copy, or a HOME that the agent has
    /// left on this node.
    pub(crate) fn basis(&self, uid: u32) -> Option<Basis> {
        let copy = self.copy_label().filter(|copy| copy.uid == uid);
        let copy = copy.map(|copy| (copy.generation, copy.base, self.path("copy")));
        let home = self.home_label().filter(|home| home.uid == uid);
        let home = home.map(|home| (home.generation, 0, self.home.clone()));
        // The HOME is the newer one only if it has a higher generation.
        let newest = copy.into_iter().chain(home).reduce(
            |copy, home| {
                if home.0 > copy.0 { home } else { copy }
            },
        );
        let (generation, base, directory) = newest?;
        let inode = fs::metadata(&directory).ok()?.ino();
        Some(Basis { directory, inode, generation, base })
    }
}
