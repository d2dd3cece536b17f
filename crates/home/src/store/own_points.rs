//! Makes hourly and daily points directly from a HOME, on a node that has no other node.
//!
//! A point shares its unchanged files with the previous point, and never with the HOME, because the
//! agent changes its files in place.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::PathBuf,
    time::SystemTime,
};

use super::{
    HomeLabel, HomeStore, StoreError,
    labels::PointLabel,
    points::{BYTES_MAX, ENTRIES_MAX, PERIODS},
    retention::HOURLY,
    to_ms,
    work::{NEW, Work},
};
use crate::{
    FileError, Freezer, Index, Limits, Skip, Source, SourceError,
    attributes::Kind,
    error::At,
    receiver::{abilities, list},
    room::Purpose,
    tree::Tree,
    writer::Writer,
};

/// Reason why a HOME got no point.
#[derive(Debug, thiserror::Error)]
pub enum OwnPointError {
    /// The HOME exceeds the limits of points.
    #[error("the HOME has more than {BYTES_MAX} bytes or {ENTRIES_MAX} files")]
    TooLarge,
    /// A file cannot be accessed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The HOME cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The point cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl HomeStore {
    /// Makes the points of the HOME that are due at `now`. An unchanged HOME gets none.
    pub fn update_own_points(
        &self,
        now: SystemTime,
        skip: &Skip,
        limits: Limits,
        freezer: &dyn Freezer,
    ) -> Result<(), OwnPointError> {
        if !self.store.exists() {
            return Ok(());
        }
        let mut work = Work::start(&self.writing_for(Purpose::History))?;
        let Some(HomeLabel { uid, generation }) = self.home_label() else { return Ok(()) };
        let Some(base) = self.fingerprint(skip)? else { return Ok(()) };
        let mut made: Option<(PathBuf, u64)> = None;
        for (series, period) in PERIODS {
            if !work.is_due(series, period, base, now) {
                continue;
            }
            let (directory, bytes) = match made {
                Some((point, bytes)) => (work.link(&point, &Skip::default())?, bytes),
                None => {
                    let mut source = Source::new(&self.home, skip, uid);
                    source.limits = limits;
                    source.reader = abilities(self);
                    work.read_home(&source, freezer)?
                }
            };
            let label = PointLabel {
                uid,
                generation,
                at_ms: to_ms(now),
                bytes,
                base,
                ..PointLabel::default()
            };
            let name = work.add_point(series.prefix, &directory, &label, now)?;
            work.keep_newest(series.prefix, series.count)?;
            made = Some((self.state_path(&name), bytes));
        }
        Ok(work.empty_trash()?)
    }

    /// Returns a number that changes with the HOME; none if it has no data. This reads no content.
    fn fingerprint(&self, skip: &Skip) -> Result<Option<u64>, OwnPointError> {
        let mut hasher = DefaultHasher::new();
        let mut bytes = 0;
        let mut entries = 0;
        Tree::new(&self.home).at(&self.home)?.walk(skip, &mut |path, about| {
            (path, about.inode, about.size, about.changed_ns).hash(&mut hasher);
            bytes += if about.kind == Kind::File { about.stored } else { 0 };
            entries += 1;
            if bytes > BYTES_MAX || entries > ENTRIES_MAX {
                return Err(OwnPointError::TooLarge);
            }
            Ok(())
        })?;
        Ok((bytes > 0).then(|| hasher.finish()))
    }
}

impl Work {
    /// Returns a new directory with the present state of the HOME, and its size in bytes.
    fn read_home(
        &mut self,
        source: &Source<'_>,
        freezer: &dyn Freezer,
    ) -> Result<(PathBuf, u64), OwnPointError> {
        let mut points = self.store.made_points().into_iter();
        let previous =
            points.rfind(|it| it.uid == source.uid && it.name.starts_with(HOURLY.prefix));
        let directory = self.path(NEW);
        match previous {
            Some(point) => drop(self.link(&self.store.state_path(&point.name), &Skip::default())?),
            None => fs::create_dir(&directory).at(&directory)?,
        }
        let mut index = Index::default();
        list(&directory, &mut |known| {
            index.add_known(known);
            Ok(())
        })?;
        let mut writer = Writer::new(Tree::new(&directory).at(&directory)?, source.uid);
        let round = source.sync(&mut index, Some(freezer), &mut |changes| {
            changes.iter().try_for_each(|it| writer.apply(self, it)).map_err(io::Error::other)
        });
        if round.is_err() {
            // The disk may be short of room.
            self.discard(&directory)?;
            self.empty_trash()?;
        }
        let bytes = round?.bytes;
        writer.sync()?;
        Ok((directory, bytes))
    }
}
