//! HOMEs and the versions of the runtime that have used them.
//!
//! A newer version of a runtime may change a HOME so that an older version cannot read it any more.
//! Each HOME therefore has a file with the version that used it last, which all its copies have,
//! too. Before a newer version uses a HOME, the caller saves it as a point. An older version gets
//! the newest point that it has used itself.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    time::SystemTime,
};

use fleet_types::ExactVersion;
use rustix::fs::OFlags;

use super::{
    HomeLabel, HomeStore, StoreError, labels::PointLabel, retention::UPGRADE, to_ms,
    unless_missing, work::Work,
};
use crate::{Skip, attributes, error::At, tree::Tree};

/// File in a HOME with the version of the runtime that used the HOME last.
pub const VERSION_FILE: &str = ".fleet-version";
/// File with the name of the point that is becoming the HOME.
const RESTORING: &str = "restoring";
/// Most bytes to read of a file with a version. The agent may have changed the file.
const VERSION_BYTES_MAX: u64 = 80;

/// Returns the version that used the HOME in a directory last.
fn version_in(directory: &Path) -> Option<ExactVersion> {
    let file = Tree::new(directory).ok()?.open(VERSION_FILE.as_bytes(), OFlags::RDONLY).ok()?;
    let file = File::from(file);
    let mut text = String::new();
    file.metadata().ok().filter(fs::Metadata::is_file)?;
    file.take(VERSION_BYTES_MAX).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

impl HomeStore {
    /// Returns the version of the runtime that used the HOME last; none if that is unknown.
    pub fn version(&self) -> Option<ExactVersion> {
        version_in(&self.home)
    }

    /// Notes the version of the runtime that uses the HOME, if that is not known yet.
    pub fn note_version(&self, version: &ExactVersion) -> Result<(), StoreError> {
        if self.version().is_some() {
            return Ok(());
        }
        let owner = fs::symlink_metadata(&self.home).at(&self.home)?.uid();
        let path = VERSION_FILE.as_bytes();
        let tree = Tree::new(&self.home).at(&self.home)?;
        let file = tree.open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL);
        let mut file = File::from(file.at_inner(path)?);
        writeln!(file, "{version}").at_inner(path)?;
        let now = i64::try_from(to_ms(SystemTime::now())).unwrap_or(0) * 1_000_000;
        Ok(attributes::set(&file, owner, 0o600, now).at_inner(path)?)
    }

    /// Makes a point of the HOME of a stopped agent, without the files in `skip`. Returns the name
    /// of the point.
    pub fn save(&self, skip: &Skip) -> Result<String, StoreError> {
        let owner = fs::symlink_metadata(&self.home).at(&self.home)?.uid();
        let HomeLabel { uid, generation } =
            self.home_label().unwrap_or(HomeLabel { uid: owner, generation: 0 });
        let mut work = Work::start(self)?;
        let new = work.link(&self.home, skip)?;
        // The agent changes its files in place, so the point needs files of its own.
        work.give(&new, owner)?;
        let now = SystemTime::now();
        let label = PointLabel { uid, generation, at_ms: to_ms(now), ..PointLabel::default() };
        // A start that fails is tried again, and makes the same point each time.
        let points = self.path("points");
        let version = self.version();
        work.delete_series(UPGRADE.prefix, |name| version_in(&points.join(name)) == version)?;
        let name = work.add_point(UPGRADE.prefix, &new, &label, now)?;
        work.keep_newest(UPGRADE, now)?;
        Ok(name)
    }

    /// Replaces the HOME of a stopped agent by the newest state that `version` used last. Returns
    /// the name of that state.
    ///
    /// # Errors
    /// [`StoreError::NoVersion`] if there is no such state here.
    pub fn restore_version(
        &self,
        version: &ExactVersion,
        label: HomeLabel,
    ) -> Result<String, StoreError> {
        let used = |name: &str| version_in(&self.path("points").join(name));
        let mut points = self.points().into_iter();
        let point =
            points.find(|it| it.uid == label.uid && used(&it.name).as_ref() == Some(version));
        let point = point.ok_or_else(|| StoreError::NoVersion { version: version.clone() })?;
        let restoring = self.path(RESTORING);
        fs::write(&restoring, &point.name).at(&restoring)?;
        self.finish_restoring(label)?;
        Ok(point.name)
    }

    /// Completes a replacement of the HOME that a crash has interrupted. Call this method before
    /// each start of an agent.
    pub fn finish_restoring(&self, label: HomeLabel) -> Result<(), StoreError> {
        let restoring = self.path(RESTORING);
        let Ok(point) = fs::read_to_string(&restoring) else { return Ok(()) };
        match self.install(&point, label) {
            // The file may be damaged, or somebody has deleted the point.
            Ok(_) | Err(StoreError::NoState { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(unless_missing(fs::remove_file(&restoring)).at(&restoring)?)
    }
}
