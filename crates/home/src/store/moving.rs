//! Receives a point from another node.
//!
//! The new point begins as the state here that is closest in time, and shares its files with that
//! state. So only the differences travel and take room.

use std::{
    fs, io,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_proto::{
    home::{KnownFiles, SyncResponse},
    host::Point,
};

use super::{
    HomeStore, StoreError,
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

/// Writes a point that another node sends. Other operations on the agent's files wait meanwhile.
///
/// A receiver that is dropped before [`PointReceiver::finish`] adds no point.
pub struct PointReceiver {
    work: Work,
    writer: Writer,
    directory: PathBuf,
    point: Point,
    is_complete: bool,
    digest: Option<u64>,
}

impl HomeStore {
    /// Starts to receive a point of another node. Returns none if this node has that state.
    pub fn receive_point(&self, point: &Point) -> Result<Option<PointReceiver>, StoreError> {
        let mut work = Work::start(&self.writing_for(Purpose::History))?;
        // The agent changes the files of its HOME in place, so a point must not share them.
        let states = self.points().into_iter().filter(|state| state.name != "home");
        let closest =
            states.min_by_key(|it| (it.at_ms.abs_diff(point.at_ms), !is_same_state(it, point)));
        let directory = match closest {
            Some(state) if is_same_state(&state, point) => return Ok(None),
            Some(state) => work.link(&self.state_path(&state.name), &Skip::default())?,
            None => {
                let new = self.path(NEW);
                fs::create_dir(&new).at(&new)?;
                new
            }
        };
        let writer = Writer::new(Tree::new(&directory).at(&directory)?, point.uid);
        let point = point.clone();
        Ok(Some(PointReceiver { work, writer, directory, point, is_complete: false, digest: None }))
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
    pub fn finish(mut self) -> Result<(), StoreError> {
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
        self.work.add_point(series.prefix, &self.directory, &label, made)?;
        self.work.keep_newest(series, SystemTime::now())?;
        // The next operation deletes what cannot be deleted now.
        let _ = self.work.trash.empty();
        Ok(())
    }
}
