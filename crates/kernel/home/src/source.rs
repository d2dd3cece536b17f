//! Reads a HOME and finds what differs from a copy.

use std::{
    fmt, fs::File, io, num::NonZeroUsize, ops::Range, path::Path, sync::Arc, time::Duration,
};

use fleet_proto::home::Change;
use fleet_types::{
    FleetName,
    limits::{
        FREEZE_SECONDS_MAX, HOME_ENTRIES_MAX, HOME_INDEX_BYTES_MAX, HOME_INDEX_PATH_BYTES,
        HOME_PATH_BYTES_MAX,
    },
};
use rustix::time::{ClockId, clock_gettime};

use crate::{
    Digests, Index, IndexMemory, Skip, Watcher,
    attributes::{Attributes, Kind},
    error::{At, FileError},
    left_out::Reason,
    round::Reading,
    tree::Tree,
};

/// Maximum size of a file, in bytes. Larger files would need blocks that do not fit into memory.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 40;
/// Default of [`Limits::sweep_rounds`].
pub(crate) const SWEEP_ROUNDS: usize = 120;
/// The way out for a HOME that exceeds a limit. It must never advise `skip` or the rule `local`,
/// because the next move would lose the program's data.
const SHRINK: &str = "delete files, or move the data to a server outside with its own replication";

/// The files that a round has read, or has begun to read, while the agent stood still.
#[derive(Clone, Debug, Default)]
pub struct FrozenFiles {
    /// Size of all these files, in bytes.
    pub bytes: u64,
    /// Size and path of the largest one.
    largest: (u64, Vec<u8>),
}

impl FrozenFiles {
    pub(crate) fn add(&mut self, path: &[u8], bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        if bytes > self.largest.0 {
            self.largest = (bytes, path.to_vec());
        }
    }
}

impl fmt::Display for FrozenFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.bytes >> 20, self.largest.0 >> 20) {
            (_, 0) => write!(f, "many files, or a slow disk"),
            (all, largest) => {
                let path = String::from_utf8_lossy(&self.largest.1);
                write!(f, "{all} MiB of changed files, of which {path:?} has {largest} MiB")
            }
        }
    }
}

/// Stops an agent's processes for a moment, so that its files do not change while they are read.
pub trait Freezer {
    /// Waits until the agent has run for long enough since its previous freeze.
    fn await_break(&self) {}
    /// Stops all processes of the agent, and returns when they stand still.
    fn freeze(&self) -> io::Result<()>;
    /// Returns whether the processes have stood still ever since `freeze`. The node ends a freeze
    /// after [`FREEZE_SECONDS_MAX`], which another holder may have used up.
    fn is_holding(&self) -> bool {
        true
    }
    /// Hears that a frozen pass makes progress. Returns whether the freeze may outlast its limits,
    /// because an answer waits for the round.
    fn prolong(&self, _read: &FrozenFiles) -> bool {
        false
    }
    /// Lets the processes continue. Follows each call of `freeze`, even one that failed.
    fn thaw(&self);
    /// Returns the ids of the agent's processes, whose open and mapped files a round examines.
    fn processes(&self) -> io::Result<Vec<u32>>;
}

/// Reader of one HOME.
///
/// The files belong to an agent that may be hostile. The reader follows no symbolic link, leaves
/// HOME by no other way either, and skips everything except directories, links and regular files.
/// Directories on which other file systems are mounted are empty in the copy.
pub struct Source<'a> {
    pub(crate) home: &'a Path,
    pub(crate) skip: &'a Skip,
    pub(crate) uid: u32,
    /// Limits. The defaults suit all HOMEs.
    pub limits: Limits,
    /// Reports the changes of HOME. Without a watcher, each pass walks through HOME.
    pub watcher: Option<&'a Watcher>,
    /// The pool that counts the index or the list of an archive, and the fleet of HOME. None for a
    /// transfer that must not fail because of other HOMEs.
    pub memory: Option<(&'a Arc<IndexMemory>, &'a FleetName)>,
    /// Abilities of the node with the copy. They must be the same in all rounds with one index.
    pub reader: Abilities,
    /// Digests from earlier reads of HOME, by which a round tells damage from a change.
    pub stored: Digests,
    /// Numbers the state at the moment that a round with changes shows, and returns the file with
    /// the number, if the state gets one. The round syncs that file together with the HOME.
    pub numbering: Option<&'a dyn Fn() -> Option<File>>,
    /// True if an acknowledgement waits. The round then ends sooner, at the price of a longer
    /// freeze and of more threads.
    pub is_awaited: bool,
    /// Hears of moments up to which the round sends all writes, if it succeeds.
    pub on_moment: Option<&'a dyn Fn()>,
    /// Starts to write a part of a file to its disk. A round calls this as it sends a large file,
    /// because a single sync of all its changes would keep the disk from other agents for long.
    pub write_back: fn(&File, Range<u64>),
}

/// Kinds of changes that not every node can apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Abilities {
    /// False if the node cannot store extended attributes.
    pub takes_extended_attributes: bool,
}

/// Limits for reading a HOME.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of files, directories and links.
    pub entries: u64,
    /// Maximum length of all their paths, in bytes.
    pub path_bytes: u64,
    /// Maximum memory for the paths of an index that [`Source::memory`] counts, in bytes.
    pub index_bytes: u64,
    /// Maximum time for which the agent stands still, unless [`Freezer::prolong`] allows more.
    pub frozen: Duration,
    /// The same for a second attempt, in a round that has sent so much that it must not fail.
    pub frozen_long: Duration,
    /// Number of rounds within which each file is compared even without an event; none for never.
    pub sweep_rounds: Option<NonZeroUsize>,
}

impl Limits {
    pub(crate) fn check_entries(&self, entries: u64) -> Result<(), SourceError> {
        let max = self.entries;
        if entries > max { Err(SourceError::TooManyEntries { max }) } else { Ok(()) }
    }

    pub(crate) fn check_path_bytes(&self, bytes: u64) -> Result<(), SourceError> {
        let max = self.path_bytes;
        if bytes > max { Err(SourceError::PathsTooLong { max }) } else { Ok(()) }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            entries: HOME_ENTRIES_MAX,
            path_bytes: HOME_PATH_BYTES_MAX,
            index_bytes: HOME_INDEX_BYTES_MAX,
            frozen: Duration::from_millis(250),
            frozen_long: Duration::from_secs(FREEZE_SECONDS_MAX),
            sweep_rounds: NonZeroUsize::new(SWEEP_ROUNDS),
        }
    }
}

/// Result of a successful [`Source::sync`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// Number of files, directories and links in HOME.
    pub entries: u64,
    /// Size of all files without holes, in bytes.
    pub bytes: u64,
    /// Digest of all paths and contents that the copy has now.
    pub digest: u64,
    /// Time for which the agent stood still.
    pub frozen: Duration,
    /// Processor time that the call took.
    pub cpu: Duration,
    /// True if changes were sent.
    pub changed: bool,
    /// True if the kernel reports the changes of HOME, so that the next round needs no walk.
    pub is_watched: bool,
}

/// Reason why a HOME could not be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// HOME has too many files.
    #[error("HOME has more than {max} files and directories: {SHRINK}")]
    TooManyEntries {
        /// The limit.
        max: u64,
    },
    /// The paths in HOME are too long together.
    #[error("HOME has more than {max} bytes in the paths of its files: {SHRINK}")]
    PathsTooLong {
        /// The limit.
        max: u64,
    },
    /// The index of HOME would take too much memory.
    #[error(
        "HOME has more than {max} bytes in its index, where each file takes \
         {HOME_INDEX_PATH_BYTES} bytes and its path: {SHRINK}"
    )]
    IndexTooLarge {
        /// The limit.
        max: u64,
    },
    /// The indexes of all HOMEs on the node would take too much memory.
    #[error(
        "HOME has more than its fleet's share of the node's memory for indexes allows: delete \
         files in the HOMEs of this fleet, or move other agents off the node"
    )]
    ShareUsedUp,
    /// A file differs from its stored digest, and the copy lacks the sound version.
    #[error(
        "{path} in HOME has changed without a write, so its disk has damaged it: restore or delete \
         the file, or `touch` it to keep it as it is"
    )]
    Damaged {
        /// Path below HOME.
        path: String,
    },
    /// A file is too large.
    #[error("{path} in HOME has {bytes} bytes, the limit is {FILE_BYTES_MAX}: {SHRINK}")]
    FileTooLarge {
        /// Path below HOME.
        path: String,
        /// Size of the file.
        bytes: u64,
    },
    /// Reading HOME would stop the agent for too long.
    #[error(
        "the agent would stand still for more than {max:?} while HOME is read ({read}): keep \
         busy files small, or move the data to a server outside with its own replication"
    )]
    TooSlow {
        /// The limit.
        max: Duration,
        /// The files that were read until then.
        read: FrozenFiles,
    },
    /// Too much has changed between the last pass and the freeze.
    #[error("more than {mib} MiB changed in HOME while it was read; the next attempt may succeed")]
    TooMuchChanged {
        /// The limit.
        mib: usize,
    },
    /// The kernel could not report all changes in time.
    #[error("too many files changed in HOME while it was read; the next attempt may succeed")]
    EventsLost,
    /// The agent could not be stopped for a moment.
    #[error("the agent cannot be frozen")]
    Freeze(#[source] io::Error),
    /// The caller could not send a message.
    #[error("data of HOME cannot be sent")]
    Send(#[source] io::Error),
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
}

impl SourceError {
    /// Returns whether `message` tells of a failure that ends when the agent stops.
    ///
    /// The words decide, because a node's report of a copy has the failure only as text.
    pub fn ends_with_stop(message: &str) -> bool {
        ["would stand still", "changed in HOME while", "cannot be frozen"]
            .iter()
            .any(|words| message.contains(words))
    }

    /// Returns whether `message` tells of a HOME that exceeds a limit, so that no node can copy it.
    pub fn exceeds_limit(message: &str) -> bool {
        message.contains("HOME has more than ")
            || message.contains(" in HOME has ") && message.contains(" bytes, the limit is ")
    }
}

impl<'a> Source<'a> {
    /// Returns a reader of `home`, which belongs to the agent with the Unix user id `uid`.
    pub fn new(home: &'a Path, skip: &'a Skip, uid: u32) -> Self {
        let reader = Abilities { takes_extended_attributes: true };
        Self {
            home,
            skip,
            uid,
            limits: Limits::default(),
            watcher: None,
            memory: None,
            reader,
            stored: Digests::default(),
            numbering: None,
            is_awaited: false,
            on_moment: None,
            write_back: |_, _| {},
        }
    }

    /// Passes the difference between HOME and `index` to `send`, in messages of at most 1 MiB, and
    /// updates `index`. Returns when everything that was sent is on the disk of HOME, too.
    ///
    /// A long round passes an empty message every few seconds, as a sign of life.
    ///
    /// `freezer` is `None` for an agent that does not run. If the call fails, the receiver has to
    /// discard the changes that were sent, and `index` still fits its copy.
    pub fn sync(
        &self,
        index: &mut Index,
        freezer: Option<&dyn Freezer>,
        send: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> Result<Round, SourceError> {
        let cpu = cpu_time();
        let tree = Tree::new(self.home).at(self.home)?;
        let round = Reading::new(self, &tree, index, freezer, send)?.run()?;
        Ok(Round { cpu: cpu_time().saturating_sub(cpu), ..round })
    }

    /// Returns whether something is copied.
    pub(crate) fn is_copied(&self, about: &Attributes) -> bool {
        self.refusal(about).is_none()
    }

    /// Returns the reason why something is not copied.
    ///
    /// All files of a copy belong to the agent. An agent could make another name for a file that it
    /// may not read, so a foreign file with several names is copied only if everybody may read it.
    pub(crate) fn refusal(&self, about: &Attributes) -> Option<Reason> {
        let is_public = about.mode & 0o444 == 0o444;
        match about.kind {
            Kind::Directory | Kind::Link => None,
            Kind::File if about.uid == self.uid || about.links == 1 || is_public => None,
            Kind::File => Some(Reason::Foreign),
            Kind::Other => Some(Reason::Special),
        }
    }
}

/// Returns the processor time that this thread has used.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
