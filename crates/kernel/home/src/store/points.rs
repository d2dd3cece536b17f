//! Earlier states of a HOME.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_proto::host::Point;

use super::{
    HomeStore, StoreError,
    ages::Ages,
    labels::{self, PointLabel},
    retention::{DAILY, HOURLY, LEFT, LEFT_TIME, Series, is_from_future},
    to_ms,
    work::Work,
};
use crate::{
    CopyLabel, Skip,
    error::At,
    room::{Purpose, on_disk},
};

/// The points that are made from the copy, each kind with its period.
pub(super) const PERIODS: [(Series, Duration); 2] =
    [(HOURLY, Duration::from_secs(3600)), (DAILY, Duration::from_secs(24 * 3600))];
/// Maximum size and number of files of a HOME that gets hourly points. A larger HOME gets only
/// daily ones, because each point takes time and up to the HOME's size.
const HOURLY_BYTES_MAX: u64 = 1 << 30;
const HOURLY_ENTRIES_MAX: u64 = 100_000;

/// Returns whether a HOME of this size gets points of a series.
pub(super) fn gets_points(series: Series, bytes: u64, entries: u64) -> bool {
    series != HOURLY || bytes <= HOURLY_BYTES_MAX && entries <= HOURLY_ENTRIES_MAX
}

fn is_future(made: SystemTime, now: SystemTime) -> bool {
    is_from_future(to_ms(made) / 1_000, to_ms(now) / 1_000)
}

impl HomeStore {
    /// Lists the HOME, the copy and the points, the newest first.
    pub fn points(&self) -> Vec<Point> {
        let mut points = self.made_points();
        points.extend(self.copy_label().map(|label| Point {
            name: "copy".into(),
            at_ms: to_ms(label.synced),
            generation: label.generation,
            bytes: label.bytes,
            uid: label.uid,
            is_replaced: false,
        }));
        points.extend(self.home_point());
        points.sort_by_key(|point| std::cmp::Reverse(point.at_ms));
        points
    }

    pub(super) fn home_point(&self) -> Option<Point> {
        self.home.exists().then(|| {
            let (uid, generation) = self.home_label().map_or((0, 0), |it| (it.uid, it.generation));
            let at_ms = to_ms(SystemTime::now());
            Point { name: "home".into(), at_ms, generation, uid, ..Point::default() }
        })
    }

    /// Returns the names of the points, in order. This reads no label.
    pub fn point_names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path("points")).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<String> = names.filter(|name| !name.contains('.')).collect();
        names.sort();
        names
    }

    /// Lists the points in the order of their names, without the HOME and the copy.
    pub fn made_points(&self) -> Vec<Point> {
        let points = self.point_names().into_iter().filter_map(|name| {
            let PointLabel { uid, generation, at_ms, bytes, is_replaced, .. } =
                self.point_label(&name)?;
            Some(Point { name, at_ms, generation, bytes, uid, is_replaced })
        });
        points.collect()
    }

    pub(super) fn point_label(&self, name: &str) -> Option<PointLabel> {
        labels::read(&self.path("points").join(format!("{name}.json")))
    }

    /// Makes the points of the copy that are due at `now`, and deletes those that are too old.
    ///
    /// Call this method every few minutes for all agents on the node. It makes no points while the
    /// disk lacks the room.
    pub fn update_points(&self, now: SystemTime) -> Result<(), StoreError> {
        if !self.store.exists() {
            return Ok(());
        }
        let mut work = Work::start(self)?;
        let copy = self.copy_label().filter(|it| !it.is_damaged);
        // A point takes little room at first, but the whole size once all files have changed.
        let available: u64 = self.room().available(Purpose::History);
        let copy: Option<CopyLabel> = copy.filter(|it| on_disk(it.bytes, it.entries) < available);
        for (series, period) in PERIODS {
            if let Some(copy) = &copy
                && gets_points(series, copy.bytes, copy.entries)
                && work.is_due(series, period, copy.base, now)
            {
                work.make_point(series.prefix, copy, now)?;
            }
            work.keep_newest(series, now)?;
        }
        // Without a HOME or a copy here, such a point may be the last state of the HOME.
        if self.copy_label().is_some() || self.home_label().is_some() {
            work.delete_old_left(now)?;
        }
        work.keep_newest(LEFT, now)?;
        work.expire_uploads(now)?;
        work.discard_abandoned_point()?;
        work.discard_unlabelled_points()?;
        let trash = self.path("trash");
        Ok(work.trash.empty().at(&trash)?)
    }

    /// Deletes the copy, its hourly and daily points, and the points of replaced HOMEs that are too
    /// old. Call this method only while other nodes have newer states.
    pub fn remove_copy(&self) -> Result<(), StoreError> {
        if !self.store.exists() {
            return Ok(());
        }
        let mut work = Work::start_unrecovered(self)?;
        work.delete_old_left(SystemTime::now())?;
        work.expire_uploads(SystemTime::now())?;
        work.discard_arriving()?;
        work.discard_copy()?;
        work.discard_leftovers()?;
        for (series, _) in PERIODS {
            work.delete_series(series.prefix, |_| true)?;
        }
        work.update_ages(SystemTime::now());
        let trash = self.path("trash");
        work.trash.empty().at(&trash)?;
        for directory in [trash, self.path("points"), self.store.clone()] {
            // A directory that is not empty stays.
            let _ = fs::remove_dir(directory);
        }
        Ok(())
    }
}

impl Work {
    /// Returns time and name of all points with a prefix, the oldest first.
    fn series(&self, prefix: &str) -> Vec<(SystemTime, String)> {
        let points = self.store.made_points().into_iter();
        let mut points: Vec<_> = points
            .filter_map(|Point { name, .. }| {
                let seconds = name.strip_prefix(prefix)?.parse().ok()?;
                Some((UNIX_EPOCH + Duration::from_secs(seconds), name))
            })
            .collect();
        points.sort();
        points
    }

    /// Deletes the points of replaced HOMEs that are too old by the calendar and by running time.
    fn delete_old_left(&mut self, now: SystemTime) -> Result<(), StoreError> {
        if self.path(super::expiry::HELD).exists() {
            return Ok(());
        }
        let ages: Ages = self.update_ages(now);
        for (at, name) in self.series(LEFT.prefix) {
            if now.duration_since(at).is_ok_and(|age| age.min(ages.of(&name)) > LEFT_TIME) {
                self.delete_point(&name)?;
            }
        }
        Ok(())
    }

    /// Returns whether the newest point of a series is a period old, and lacks the state `base`.
    pub(super) fn is_due(
        &self,
        series: Series,
        period: Duration,
        base: u64,
        now: SystemTime,
    ) -> bool {
        let has_state = |name: &str| self.store.point_label(name).is_some_and(|it| it.base == base);
        let newest = self.series(series.prefix).into_iter().rfind(|(at, _)| !is_future(*at, now));
        let Some((at, name)) = newest else { return true };
        now.duration_since(at).unwrap_or_default() >= period && (base == 0 || !has_state(&name))
    }

    pub(super) fn make_point(
        &mut self,
        prefix: &str,
        copy: &CopyLabel,
        now: SystemTime,
    ) -> Result<(), StoreError> {
        let new = self.link(&self.path("copy"), &Skip::default())?;
        self.add_point(prefix, &new, &PointLabel::of_copy(copy), now).map(drop)
    }

    /// Makes a point of a HOME or copy that is no longer used, and returns the point's name.
    pub(super) fn leave(
        &mut self,
        directory: &std::path::Path,
        label: &PointLabel,
    ) -> Result<String, StoreError> {
        self.add_point(LEFT.prefix, directory, label, SystemTime::now())
    }

    /// Renames `directory` to a point with a free name.
    pub(super) fn add_point(
        &mut self,
        prefix: &str,
        directory: &std::path::Path,
        label: &PointLabel,
        now: SystemTime,
    ) -> Result<String, StoreError> {
        let points = self.path("points");
        fs::create_dir_all(&points).at(&points)?;
        let mut seconds = to_ms(now) / 1000;
        while points.join(format!("{prefix}{seconds}")).exists() {
            seconds += 1;
        }
        let name = format!("{prefix}{seconds}");
        let path = points.join(format!("{name}.json"));
        labels::write(&path, label).at(&path)?;
        self.rename(directory, &points.join(&name))?;
        Ok(name)
    }

    /// Deletes the points of a series beyond its count. Replaced HOMEs have their own count, because
    /// no later state has their files.
    pub(super) fn keep_newest(
        &mut self,
        series: Series,
        now: SystemTime,
    ) -> Result<(), StoreError> {
        let mut groups: BTreeMap<(bool, bool), Vec<String>> = BTreeMap::new();
        for (at, name) in self.series(series.prefix) {
            let is_replaced: bool = self.store.point_label(&name).is_some_and(|it| it.is_replaced);
            groups.entry((is_replaced, is_future(at, now))).or_default().push(name);
        }
        // A step of the clock makes a point early, which must not push the oldest one out.
        let period = PERIODS.iter().find(|it| it.0 == series).map_or(Duration::ZERO, |it| it.1);
        let age_min: Duration = period * u32::try_from(series.count).unwrap_or(u32::MAX);
        let ages: Ages = self.update_ages(now);
        for names in groups.values() {
            let excess = names.iter().take(names.len().saturating_sub(series.count));
            excess
                .filter(|name| ages.of(name) >= age_min)
                .try_for_each(|name| self.delete_point(name))?;
        }
        Ok(())
    }

    /// Notes that a point has a HOME which another state has replaced.
    pub(super) fn mark_replaced(&self, name: &str) -> Result<(), StoreError> {
        let Some(label) = self.store.point_label(name) else { return Ok(()) };
        let path: PathBuf = self.path("points").join(format!("{name}.json"));
        Ok(labels::write(&path, &PointLabel { is_replaced: true, ..label }).at(&path)?)
    }

    /// Deletes the points with a prefix for which `is_old` holds.
    pub(super) fn delete_series(
        &mut self,
        prefix: &str,
        is_old: impl Fn(&str) -> bool,
    ) -> Result<(), StoreError> {
        let mut points = self.series(prefix).into_iter();
        points
            .try_for_each(|(_, name)| if is_old(&name) { self.delete_point(&name) } else { Ok(()) })
    }

    pub(super) fn delete_point(&mut self, name: &str) -> Result<(), StoreError> {
        let path: PathBuf = self.path("points").join(name);
        // The label goes first, for the same reason as that of a copy.
        self.delete(&format!("points/{name}.json"))?;
        self.discard(&path)
    }

    /// Discards the points whose deletion a crash has interrupted.
    pub(super) fn discard_unlabelled_points(&mut self) -> Result<(), StoreError> {
        for name in self.store.point_names() {
            if matches!(self.path(&format!("points/{name}.json")).try_exists(), Ok(false)) {
                self.delete_point(&name)?;
            }
        }
        Ok(())
    }
}
