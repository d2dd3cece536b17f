//! Receives a point from another node.
//!
//! The new point begins as the state here that is closest in time, and shares its files with that
//! state. So only the differences travel and take room.
//!
//! A transfer can take minutes, and the copy on either node must go on meanwhile. So the receiver
//! works in a folder with a lock of its own, and the sender reads its point without a lock.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_proto::{
    home::{KnownFiles, SyncResponse},
    host::Point,
};
use rustix::fs::fstat;

use super::{
    HomeStore, OpenState, StoreError,
    labels::PointLabel,
    retention::{is_same_state, parse_name},
    work::{NEW, Work},
};
use crate::{
    Abilities, Skip,
    error::At,
    receiver::{abilities, list},
    room::Purpose,
    tree::Tree,
    writer::{self, Writer},
};

/// Name of the folder with the point that is being received.
const ARRIVING: &str = "arriving";

/// Writes a point that another node sends. Only the receivers of other points wait meanwhile.
///
/// A receiver that is dropped before [`PointReceiver::finish`] adds no point.
pub struct PointReceiver {
    store: HomeStore,
    /// Holds the folder with the new point.
    work: Work,
    writer: Writer,
    directory: PathBuf,
    point: Point,
    is_complete: bool,
    digest: Option<u64>,
}

impl HomeStore {
    fn arriving(&self) -> Self {
        Self { store: self.path(ARRIVING), ..self.writing_for(Purpose::History) }
    }

    /// Starts to receive a point of another node. Returns none if this node has that state.
    pub fn receive_point(&self, point: &Point) -> Result<Option<PointReceiver>, StoreError> {
        // The agent changes the files of its HOME in place, so a point must not share them.
        let states = self.points().into_iter().filter(|state| state.name != "home");
        let closest =
            states.min_by_key(|it| (it.at_ms.abs_diff(point.at_ms), !is_same_state(it, point)));
        if closest.as_ref().is_some_and(|state| is_same_state(state, point)) {
            return Ok(None);
        }
        let mut work = Work::start_unrecovered(&self.arriving())?;
        work.discard(&work.path(NEW))?;
        work.delete(writer::SUCCESSOR)?;
        work.empty_trash()?;
        let directory: PathBuf = work.path(NEW);
        match closest {
            Some(state) => {
                // A round changes a file of the copy in place, until the file has a second name.
                let _lock = (state.name == "copy").then(|| self.lock_complete()).transpose()?;
                work.link(&self.state_path(&state.name), &Skip::default())?;
            }
            None => fs::create_dir(&directory).at(&directory)?,
        }
        let writer = Writer::new(Tree::new(&directory).at(&directory)?, point.uid);
        let (store, point) = (self.writing_for(Purpose::History), point.clone());
        let (is_complete, digest) = (false, None);
        Ok(Some(PointReceiver { store, work, writer, directory, point, is_complete, digest }))
    }

    /// Fails if a point was deleted since it was opened, so that its reader may have missed files.
    pub fn check_still_open(&self, open: &OpenState) -> Result<(), StoreError> {
        if open.lock.is_some() || self.made_points().contains(&open.point) {
            return Ok(());
        }
        Err(StoreError::NoState { state: open.point.name.clone() })
    }
}

impl OpenState {
    /// Lets other operations go on while a point is read. The reader must then end with
    /// [`HomeStore::check_still_open`]. A HOME or a copy stays locked.
    #[must_use]
    pub fn unlocking_point(self) -> Self {
        let is_point: bool = parse_name(&self.point.name).is_some();
        Self { lock: self.lock.filter(|_| !is_point), ..self }
    }
}

impl Work {
    /// Discards the point that is being received. Its receiver then fails.
    pub(super) fn discard_arriving(&mut self) -> Result<(), StoreError> {
        self.discard(&self.path(ARRIVING))
    }

    /// Discards what a receiver of a point has left behind.
    pub(super) fn discard_abandoned_point(&mut self) -> Result<(), StoreError> {
        match Self::try_start(&self.store.arriving())? {
            Some(_idle) => self.discard_arriving(),
            None => Ok(()),
        }
    }
}

impl PointReceiver {
    /// Returns the kinds of changes that this node can apply, for `SyncStart`.
    pub fn abilities(&self) -> Abilities {
        abilities(&self.work.store)
    }

    /// Passes a list of the files with which the point begins to `send`.
    pub fn known(
        &self,
        send: &mut dyn FnMut(KnownFiles) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        list(&self.directory, send)
    }

    /// Takes the next message.
    pub fn add(&mut self, message: &SyncResponse) -> Result<(), StoreError> {
        message.changes.iter().try_for_each(writer::check)?;
        self.is_complete = message.end.is_some();
        self.digest = message.end.as_ref().and_then(|end| end.digest);
        message.changes.iter().try_for_each(|change| self.writer.apply(&mut self.work, change))
    }

    /// Adds the point. Fails if the last message had no `end`.
    pub fn finish(self) -> Result<(), StoreError> {
        let Point { name, at_ms, generation, bytes, uid, is_replaced } = self.point;
        let (series, seconds) =
            parse_name(&name).ok_or(StoreError::NoState { state: name.clone() })?;
        if !self.is_complete {
            return Err(StoreError::Incomplete);
        }
        self.writer.sync()?;
        let label =
            PointLabel { uid, generation, at_ms, bytes, base: 0, digest: self.digest, is_replaced };
        let made = UNIX_EPOCH + Duration::from_secs(seconds.into());
        let mut work = Work::start(&self.store)?;
        // A purge must not be followed by a point that was on its way.
        let own: u64 = fstat(self.work.tree.root()).at(&self.directory)?.st_ino;
        if !fs::metadata(work.path(ARRIVING)).is_ok_and(|about| about.ino() == own) {
            return Err(StoreError::Changed);
        }
        work.add_point(series.prefix, &self.directory, &label, made)?;
        work.discard_arriving()?;
        work.keep_newest(series, SystemTime::now())?;
        // The next operation deletes what cannot be deleted now.
        let _ = work.trash.empty();
        Ok(())
    }
}
