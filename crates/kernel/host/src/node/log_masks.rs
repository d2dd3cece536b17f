//! Knows which part of an agent's log the node can mask, and keeps the secrets for that.
//!
//! An agent writes its log itself, so the node masks the log when somebody reads it. By then, a
//! secret may have been replaced. A note beside the log therefore names each set of secrets that
//! the agent has had, by a digest. The values stay in the daemon's memory until the agent stops.
//! A reader gets the log from the first start after which the daemon has all values.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
};

use fleet_client::private_file;
use fleet_definition::masking::{Masks, Secrets};
use fleet_process::LogFile;
use fleet_proto::host::Assignment;
use serde::{Deserialize, Serialize};

/// Most periods in a note, and most sets of secrets in memory for one agent.
const PERIODS_MAX: usize = 32;

/// A time in which an agent had one set of secrets.
#[derive(Default, Deserialize, Serialize)]
struct Period {
    /// Digest of the set; empty if the set is unknown.
    secrets: String,
    /// Length of the log at the start of the process. None if a process may have been running,
    /// which can still print its earlier secrets.
    start: Option<u64>,
}

/// The file `AGENT.log.masks`.
#[derive(Default, Deserialize, Serialize)]
struct Note {
    periods: Vec<Period>,
    /// Number of times that the log has lost its beginning.
    cuts: u64,
}

impl Note {
    fn path(log: &Path) -> PathBuf {
        log.with_extension("log.masks")
    }

    fn read(log: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(Self::path(log)).ok()?).ok()
    }

    /// Replaces the file. A failure removes it, because an outdated note would show too much.
    fn write(&self, log: &Path) {
        let path: PathBuf = Self::path(log);
        let write = || -> io::Result<()> {
            fs::create_dir_all(log.parent().unwrap_or(log))?;
            private_file::write_unsynced(&path, &serde_json::to_vec(self)?)
        };
        if let Err(error) = write() {
            tracing::warn!(path = %path.display(), %error, "cannot note the secrets of a log");
            let _ = fs::remove_file(&path);
        }
    }
}

/// Works like [`LogFile::cap`], and moves the positions in the log's note along.
pub(crate) fn cap(log: &LogFile, kept: bool) -> io::Result<Option<u64>> {
    let removed = log.cap(kept);
    if !matches!(removed, Ok(None))
        && let Some(mut note) = Note::read(log.path())
    {
        // After a failure, the positions stay, because a position that is too late only hides more.
        let bytes: u64 = removed.as_ref().map_or(0, |it| it.unwrap_or(0));
        for start in note.periods.iter_mut().filter_map(|it| it.start.as_mut()) {
            *start = start.saturating_sub(bytes);
        }
        note.cuts += 1;
        note.write(log.path());
    }
    removed
}

/// The secrets that one agent has had since this daemon runs it.
#[derive(Default)]
struct Remembered {
    digests: BTreeSet<String>,
    secrets: Secrets,
    /// Masks take much more memory than secrets, so only their users keep them.
    masks: Weak<Masks>,
}

/// The part of a log that the node can mask.
#[derive(Clone)]
pub(crate) struct Maskable {
    pub(crate) masks: Arc<Masks>,
    /// Position in the log at which the part begins. None for the whole log with its older file.
    pub(crate) start: Option<u64>,
    /// Number of times that the log has lost its beginning, which changes all positions.
    pub(crate) cuts: u64,
}

/// The secrets of this node's agents, by their uids.
#[derive(Default)]
pub(crate) struct LogMasks(Mutex<BTreeMap<u32, Arc<Mutex<Remembered>>>>);

impl LogMasks {
    fn of(&self, uid: u32) -> Arc<Mutex<Remembered>> {
        self.0.lock().expect("no holder panics").entry(uid).or_default().clone()
    }

    /// Keeps the secrets of an assignment, if the node has their values.
    pub(crate) fn remember(&self, assignment: &Assignment) {
        let Some(secrets) = Secrets::of(assignment) else { return };
        let agent = self.of(assignment.uid);
        let mut agent = agent.lock().expect("no holder panics");
        let digest: String = Secrets::digest(assignment);
        if agent.digests.len() >= PERIODS_MAX && !agent.digests.contains(&digest) {
            *agent = Remembered::default();
        }
        agent.digests.insert(digest);
        if agent.secrets.add(secrets) {
            agent.masks = Weak::new();
        }
    }

    /// Notes that the secrets of an assignment may enter the log from now on. `is_start` says that
    /// no process has earlier secrets.
    pub(crate) fn note(&self, log: &LogFile, assignment: &Assignment, is_start: bool) {
        self.remember(assignment);
        let secrets: String = Secrets::digest(assignment);
        let mut note: Note = Note::read(log.path()).unwrap_or_else(|| {
            let is_empty: bool = log.tail(1).is_ok_and(|(line, _)| line.is_empty());
            Note { periods: Vec::from_iter((!is_empty).then(Period::default)), cuts: 0 }
        });
        let is_same =
            |last: &Period| last.secrets == secrets && (last.start.is_some() || !is_start);
        if note.periods.last().is_some_and(is_same) {
            return;
        }
        let length = || fs::metadata(log.path()).map_or(0, |about| about.len());
        note.periods.push(Period { secrets, start: is_start.then(length) });
        if note.periods.len() > PERIODS_MAX {
            note.periods.splice(..2, [Period::default()]);
        }
        note.write(log.path());
    }

    /// Like [`Self::note`], for an agent that a new daemon finds. Without a note, the agent comes
    /// from release 0.7.0, and its log can be masked from here on.
    pub(crate) fn note_found(&self, log: &LogFile, assignment: &Assignment, is_outdated: bool) {
        self.note(log, assignment, !is_outdated && Note::read(log.path()).is_none());
    }

    /// Returns the part of a log that can be masked; none if the agent may still print a secret
    /// that the node lacks. This blocks.
    pub(crate) fn maskable(&self, log: &LogFile, uid: u32) -> Option<Maskable> {
        let Note { periods, cuts } = Note::read(log.path())?;
        let agent = self.of(uid);
        let mut agent = agent.lock().expect("no holder panics");
        let start = match periods.iter().rposition(|it| !agent.digests.contains(&it.secrets)) {
            Some(unknown) => Some(periods[unknown + 1..].iter().find_map(|it| it.start)?),
            None => None,
        };
        let masks = agent.masks.upgrade().unwrap_or_else(|| Masks::for_logs(&agent.secrets).into());
        agent.masks = Arc::downgrade(&masks);
        Some(Maskable { masks, start, cuts })
    }

    /// Forgets the secrets of all agents but these.
    pub(crate) fn keep_only(&self, uids: &BTreeSet<u32>) {
        self.0.lock().expect("no holder panics").retain(|uid, _| uids.contains(uid));
    }
}
