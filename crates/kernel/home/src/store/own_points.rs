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
    points::{PERIODS, gets_points},
    to_ms,
    work::{NEW, Work},
};
use crate::{
    FileError, Freezer, Index, Limits, Skip, Source, SourceError,
    attributes::Kind,
    error::At,
    receiver::{abilities, list},
    room::{Purpose, on_disk},
    tree::Tree,
    writer::Writer,
};

/// Reason why a HOME got no point.
#[derive(Debug, thiserror::Error)]
pub enum OwnPointError {
    /// The disk lacks the room for the first point.
    #[error(
        "the disk has no room for a second copy of the HOME: remove files there, or enlarge it"
    )]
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

/// The result of a walk through a HOME.
#[derive(Default)]
struct Survey {
    /// Number that changes with the HOME.
    fingerprint: u64,
    bytes: u64,
    entries: u64,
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
        let Survey { fingerprint: base, bytes, entries } = self.survey(skip)?;
        if bytes == 0 {
            return Ok(());
        }
        let mut made: Option<(PathBuf, u64)> = None;
        for (series, period) in PERIODS {
            if !gets_points(series, bytes, entries) || !work.is_due(series, period, base, now) {
                continue;
            }
            let (directory, bytes) = match made {
                Some((point, bytes)) => (work.link(&point, &Skip::default())?, bytes),
                None => {
                    let previous: Option<String> = self.newest_periodic_point(uid);
                    // Otherwise each attempt would write until the disk refuses.
                    let available: u64 = self.room().available(Purpose::History);
                    if previous.is_none() && on_disk(bytes, entries) > available {
                        return Err(OwnPointError::TooLarge);
                    }
                    let mut source = Source::new(&self.home, skip, uid);
                    source.limits = limits;
                    source.reader = abilities(self);
                    work.read_home(&source, previous, freezer)?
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
            work.keep_newest(series, now)?;
            made = Some((self.state_path(&name), bytes));
        }
        Ok(work.empty_trash()?)
    }

    fn newest_periodic_point(&self, uid: u32) -> Option<String> {
        let is_periodic = |name: &str| PERIODS.iter().any(|(it, _)| name.starts_with(it.prefix));
        let points = self.made_points().into_iter();
        let points = points.filter(|it| it.uid == uid && is_periodic(&it.name));
        points.max_by_key(|it| it.at_ms).map(|it| it.name)
    }

    /// Measures the HOME. This reads no content.
    fn survey(&self, skip: &Skip) -> Result<Survey, FileError> {
        let mut hasher = DefaultHasher::new();
        let mut survey = Survey::default();
        Tree::new(&self.home).at(&self.home)?.walk::<FileError>(skip, &mut |path, about| {
            (path, about.inode, about.size, about.changed_ns).hash(&mut hasher);
            survey.bytes += if about.kind == Kind::File { about.stored } else { 0 };
            survey.entries += 1;
            Ok(())
        })?;
        Ok(Survey { fingerprint: hasher.finish(), ..survey })
    }
}

impl Work {
    /// Returns a new directory with the present state of the HOME, and its size in bytes. The
    /// directory shares its unchanged files with the point `previous`.
    fn read_home(
        &mut self,
        source: &Source<'_>,
        previous: Option<String>,
        freezer: &dyn Freezer,
    ) -> Result<(PathBuf, u64), OwnPointError> {
        let directory = self.path(NEW);
        match previous {
            Some(name) => drop(self.link(&self.store.state_path(&name), &Skip::default())?),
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
