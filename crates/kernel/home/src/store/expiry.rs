//! Deletes the HOME and the copy that an agent has left here, once other nodes have long had both.
//!
//! The notes are empty files, whose times of modification count. A note that a power cut loses only
//! delays a deletion.

use std::{
    fs::{self, File},
    time::{SystemTime, UNIX_EPOCH},
};

use super::{HomeStore, StoreError, Work, retention::LEFT_TIME, to_ms, unless_missing};
use crate::{FileError, Skip, attributes::Kind, error::At, tree::Tree};

/// Another node has got all that the HOME had at this time.
pub(super) const SERVED: &str = "served";
/// The leader has called the files superseded since this time.
pub(super) const SUPERSEDED: &str = "superseded";
/// A replaced HOME may have lost messages, so none expires.
pub(super) const HELD: &str = "held";

impl HomeStore {
    fn set_note(&self, name: &str, time: Option<SystemTime>) -> Result<(), StoreError> {
        let path = self.path(name);
        let done = match time {
            Some(time) => File::options()
                .append(true)
                .create(true)
                .open(&path)
                .and_then(|it| it.set_modified(time)),
            None => fs::remove_file(&path),
        };
        Ok(unless_missing(done).at(&path)?)
    }

    fn note(&self, name: &str) -> Option<SystemTime> {
        fs::metadata(self.path(name)).and_then(|it| it.modified()).ok()
    }

    /// Returns the name under which `ages.rs` counts the time since the note [`SUPERSEDED`].
    pub(super) fn superseded_name(&self) -> Option<String> {
        self.note(SUPERSEDED).map(|since| format!("{SUPERSEDED}-{}", to_ms(since)))
    }

    /// Notes that a round which `began` at this time has sent the whole HOME.
    pub fn note_served(&self, began: SystemTime) -> Result<(), StoreError> {
        self.set_note(SERVED, Some(began))
    }

    /// Keeps replaced HOMEs from expiring, or lets them expire again.
    pub fn hold_left(&self, is_held: bool) -> Result<(), StoreError> {
        self.set_note(HELD, is_held.then(SystemTime::now))
    }

    /// Returns whether no file of the HOME has changed since another node last got the HOME, apart
    /// from those in `skip`.
    pub fn is_all_served(&self, skip: &Skip) -> Result<bool, FileError> {
        let Some(served) = self.note(SERVED).and_then(|it| it.duration_since(UNIX_EPOCH).ok())
        else {
            return Ok(false);
        };
        let mut latest_ns = 0;
        Tree::new(&self.home).at(&self.home)?.walk::<FileError>(skip, &mut |_, about| {
            if about.kind != Kind::Directory {
                latest_ns = latest_ns.max(about.changed_ns);
            }
            Ok(())
        })?;
        Ok(u128::from(latest_ns.unsigned_abs()) < served.as_nanos())
    }

    /// Notes that other nodes have the agent's HOME and a checked copy. Deletes the files here if
    /// that was so a week ago, too, and nothing has used them since. A HOME with writes that no
    /// other node has got stays, and so does a HOME that the agent has come back to meanwhile.
    pub fn note_superseded(
        &self,
        now: SystemTime,
        is_unused: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        let used =
            ["home.json", "copy.json", SERVED].into_iter().filter_map(|it| self.note(it)).max();
        let Some(since) = self.note(SUPERSEDED).filter(|since| Some(*since) >= used) else {
            return self.set_note(SUPERSEDED, Some(now));
        };
        if now < since + LEFT_TIME {
            return Ok(());
        }
        let mut work = Work::start_unrecovered(self)?;
        if self.superseded_name().is_none_or(|name| work.update_ages(now).of(&name) < LEFT_TIME) {
            return Ok(());
        }
        if self.home.exists() && self.is_all_served(&Skip::default())? && is_unused() {
            work.discard(&self.home)?;
        }
        drop(work);
        if is_unused() { self.remove_copy() } else { Ok(()) }
    }
}
