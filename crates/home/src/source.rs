//! Reads a HOME and finds what differs from a copy.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    path::Path,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use fleet_proto::home::{Change, change};
use fleet_types::limits::HOME_ENTRIES_MAX;
use rustix::{
    fs::{OFlags, fstat},
    time::{ClockId, clock_gettime},
};

use crate::{
    Index, Skip,
    attributes::{Attributes, Kind},
    blocks::{BlockReader, READ_BYTES, block_bytes},
    error::{At, FileError},
    index::{Draft, Entry, Origin},
    outbox::{ChangedFile, Outbox},
    tree::{Tree, is_gone, split},
    unsynced::Unsynced,
};

/// Maximum number of times that HOME is read before the agent is frozen.
const PASSES_MAX: usize = 5;
/// Freeze the agent once a pass had to read at most this many bytes.
const LITTLE_BYTES: u64 = 16 << 20;
/// Maximum size of a file, in bytes. Larger files would need blocks that do not fit into memory.
const FILE_BYTES_MAX: u64 = 1 << 40;

/// Stops an agent's processes for a moment, so that its files do not change while they are read.
pub trait Freezer {
    /// Stops all processes of the agent, and returns when they stand still.
    fn freeze(&self) -> io::Result<()>;
    /// Lets the processes continue. Follows each call of `freeze`, even one that failed.
    fn thaw(&self);
}

/// Reader of one HOME.
///
/// The files belong to an agent that may be hostile. The reader follows no symbolic link, leaves
/// HOME by no other way either, and skips everything except directories, links and regular files.
/// Directories on which other file systems are mounted are empty in the copy.
pub struct Source<'a> {
    pub(crate) home: &'a Path,
    pub(crate) skip: &'a Skip,
    uid: u32,
    /// Limits. The defaults suit all HOMEs.
    pub limits: Limits,
}

/// Limits for reading a HOME.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of files, directories and links.
    pub entries: u64,
    /// Maximum time for which the agent stands still.
    pub frozen: Duration,
}

impl Limits {
    pub(crate) fn check_entries(&self, entries: u64) -> Result<(), SourceError> {
        let max = self.entries;
        if entries > max { Err(SourceError::TooManyEntries { max }) } else { Ok(()) }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self { entries: HOME_ENTRIES_MAX, frozen: Duration::from_millis(250) }
    }
}

/// Result of a successful [`Source::sync`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// Number of files, directories and links in HOME.
    pub entries: u64,
    /// Size of all files without holes, in bytes.
    pub bytes: u64,
    /// Time for which the agent stood still.
    pub frozen: Duration,
    /// Processor time that the call took.
    pub cpu: Duration,
    /// True if changes were sent.
    pub changed: bool,
}

/// Reason why a HOME could not be read.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// HOME has too many files.
    #[error(
        "HOME has more than {max} files and directories: delete some, or name directories that \
         need not be copied in `skip` in the runtime's definition"
    )]
    TooManyEntries {
        /// The limit.
        max: u64,
    },
    /// A file is too large.
    #[error("{path} in HOME has {bytes} bytes, the limit is {FILE_BYTES_MAX}: delete the file")]
    FileTooLarge {
        /// Path below HOME.
        path: String,
        /// Size of the file.
        bytes: u64,
    },
    /// Reading HOME would stop the agent for too long.
    #[error(
        "the agent would stand still for more than {max:?} while HOME is read: name directories \
         with many or large files that need not be copied in `skip` in the runtime's definition"
    )]
    TooSlow {
        /// The limit.
        max: Duration,
    },
    /// Too much has changed between the last pass and the freeze.
    #[error("more than {mib} MiB changed in HOME while it was read; the next attempt may succeed")]
    TooMuchChanged {
        /// The limit.
        mib: usize,
    },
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

/// Thaws the agent when it is dropped, so that also after an error or a panic.
struct Frozen<'a> {
    freezer: &'a dyn Freezer,
    began: Instant,
}

impl<'a> Frozen<'a> {
    fn new(freezer: &'a dyn Freezer) -> Result<Self, SourceError> {
        let frozen = Self { freezer, began: Instant::now() };
        freezer.freeze().map_err(SourceError::Freeze)?;
        Ok(frozen)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.freezer.thaw();
    }
}

/// Result of one pass through HOME.
#[derive(Clone, Copy, Default)]
struct Pass {
    entries: u64,
    /// Size of all files, and of those that were read.
    bytes: u64,
    read: u64,
}

impl<'a> Source<'a> {
    /// Returns a reader of `home`, which belongs to the agent with the Unix user id `uid`.
    pub fn new(home: &'a Path, skip: &'a Skip, uid: u32) -> Self {
        Self { home, skip, uid, limits: Limits::default() }
    }

    /// Passes the difference between HOME and `index` to `send`, in messages of at most 1 MiB, and
    /// updates `index`.
    ///
    /// `freezer` is `None` for an agent that does not run. If the call fails, `index` is unchanged,
    /// and the receiver has to discard the changes that were sent.
    pub fn sync(
        &self,
        index: &mut Index,
        freezer: Option<&dyn Freezer>,
        send: &mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> Result<Round, SourceError> {
        let cpu = cpu_time();
        let tree = Tree::new(self.home).at(self.home)?;
        let mut reading = Reading {
            source: self,
            tree: &tree,
            draft: Draft::new(index),
            outbox: Outbox::new(send),
            reader: BlockReader::default(),
            directories: BTreeSet::new(),
            unsynced: Unsynced::default(),
            is_running: freezer.is_some(),
            deadline: None,
        };
        let mut pass = reading.pass()?;
        let mut frozen = Duration::ZERO;
        if let Some(freezer) = freezer
            && reading.has_changed()
        {
            for _ in 1..PASSES_MAX {
                let before = pass.read;
                if before <= LITTLE_BYTES {
                    break;
                }
                pass = reading.pass()?;
                if pass.read > before / 2 {
                    break;
                }
            }
            (pass, frozen) = reading.frozen_pass(freezer)?;
        }
        let changed = reading.has_changed();
        reading.finish()?;
        let (Pass { entries, bytes, .. }, cpu) = (pass, cpu_time().saturating_sub(cpu));
        Ok(Round { entries, bytes, frozen, cpu, changed })
    }

    /// Returns whether something is copied. An agent could make another name for a file of root
    /// that it may not read, so files of root with several names are left out.
    pub(crate) fn is_copied(&self, about: &Attributes) -> bool {
        match about.kind {
            Kind::Directory | Kind::Link => true,
            Kind::File => about.uid == self.uid || about.uid == 0 && about.links == 1,
            Kind::Other => false,
        }
    }
}

/// State of one [`Source::sync`].
struct Reading<'a> {
    source: &'a Source<'a>,
    tree: &'a Tree,
    draft: Draft<'a>,
    outbox: Outbox<'a>,
    reader: BlockReader,
    /// Directories in which something has changed.
    directories: BTreeSet<Vec<u8>>,
    unsynced: Unsynced,
    is_running: bool,
    /// Time at which to give up.
    deadline: Option<Instant>,
}

impl Reading<'_> {
    fn has_changed(&self) -> bool {
        !self.directories.is_empty()
    }

    /// Walks through HOME, and reads and sends what differs from the index.
    fn pass(&mut self) -> Result<Pass, SourceError> {
        let mut pass = Pass::default();
        let mut changed = Vec::new();
        self.draft.start_walk();
        self.tree.walk::<SourceError>(self.source.skip, &mut |path, about| {
            self.check_deadline()?;
            if !self.source.is_copied(about) {
                return Ok(());
            }
            pass.entries += u64::from(!path.is_empty());
            self.source.limits.check_entries(pass.entries)?;
            if about.kind == Kind::File {
                pass.bytes += about.stored;
            }
            if !self.draft.find(path, about, self.is_running) {
                changed.push((path.to_vec(), *about));
            }
            Ok(())
        })?;
        self.send_removed()?;
        // Directories come before their content.
        changed.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        for (path, about) in changed {
            self.check_deadline()?;
            match about.kind {
                Kind::Directory => self.send_directory(path, about)?,
                Kind::Link => self.send_link(path, about)?,
                Kind::File => pass.read += self.send_file(path)?,
                Kind::Other => {}
            }
        }
        Ok(pass)
    }

    /// Makes a last pass while the agent stands still.
    fn frozen_pass(&mut self, freezer: &dyn Freezer) -> Result<(Pass, Duration), SourceError> {
        self.outbox.finish_message()?;
        self.outbox.hold();
        let frozen = Frozen::new(freezer)?;
        let began = frozen.began;
        self.deadline = Some(began + self.source.limits.frozen);
        let pass = self.pass()?;
        drop(frozen);
        let time = began.elapsed();
        self.deadline = None;
        self.outbox.release()?;
        Ok((pass, time))
    }

    /// Sends the rest, waits until HOME is on disk as it was sent, and keeps the changes of the
    /// index.
    fn finish(mut self) -> Result<(), SourceError> {
        let has_changed = self.has_changed();
        // The receiver changes the times of a directory when it replaces a file in it.
        for path in std::mem::take(&mut self.directories) {
            let origin = self.draft.get(&path).and_then(|entry| entry.origin);
            if let Some(Origin { about, .. }) = origin
                && about.kind == Kind::Directory
            {
                self.unsynced.add_directory(&path);
                self.outbox.put(header(path, change::Kind::Directory, &about))?;
            }
        }
        self.outbox.finish_message()?;
        if has_changed {
            // Otherwise a power cut could leave HOME behind its copy, and the next round would
            // damage the copy.
            self.unsynced.sync(self.tree).at(self.source.home)?;
        }
        self.draft.commit();
        Ok(())
    }

    fn check_deadline(&self) -> Result<(), SourceError> {
        if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            return Err(SourceError::TooSlow { max: self.source.limits.frozen });
        }
        Ok(())
    }

    /// Records that the directory of `path` changes.
    fn touch_parent(&mut self, path: &[u8]) {
        self.directories.insert(split(path).0.to_vec());
    }

    fn send_removed(&mut self) -> Result<(), SourceError> {
        let missing = self.draft.take_missing();
        for path in &missing {
            let parent = split(path).0;
            // The receiver removes a directory with its content.
            if parent.is_empty() || missing.binary_search_by(|other| (**other).cmp(parent)).is_err()
            {
                let kind = change::Kind::Removed.into();
                self.outbox.put(Change { path: path.to_vec(), kind, ..Change::default() })?;
                self.touch_parent(path);
            }
        }
        Ok(())
    }

    fn send_directory(&mut self, path: Vec<u8>, about: Attributes) -> Result<(), SourceError> {
        self.draft.set(&path, Entry::new(self.origin(about), Vec::new()));
        self.touch_parent(&path);
        self.directories.insert(path.clone());
        self.outbox.put(header(path, change::Kind::Directory, &about))
    }

    fn send_link(&mut self, path: Vec<u8>, about: Attributes) -> Result<(), SourceError> {
        let origin = self.origin(about);
        let target = match self.tree.target(&path) {
            // The next pass finds what is there instead.
            Err(error) if is_gone(error) || error == rustix::io::Errno::INVAL => return Ok(()),
            target => target.at_inner(&path)?,
        };
        self.draft.set(&path, Entry::new(origin, Vec::new()));
        self.touch_parent(&path);
        self.outbox.put(Change { target, ..header(path, change::Kind::Link, &about) })
    }

    /// Reads a file and sends the blocks that differ. Returns the number of bytes that were read.
    fn send_file(&mut self, path: Vec<u8>) -> Result<u64, SourceError> {
        let file = match self.tree.open(&path, OFlags::RDONLY) {
            Err(error) if is_gone(error) => return Ok(0),
            file => File::from(file.at_inner(&path)?),
        };
        let about = Attributes::new(&fstat(&file).at_inner(&path)?);
        if about.kind != Kind::File || !self.source.is_copied(&about) {
            return Ok(0);
        }
        if about.size > FILE_BYTES_MAX {
            let path = String::from_utf8_lossy(&path).into_owned();
            return Err(SourceError::FileTooLarge { path, bytes: about.size });
        }
        let origin = self.origin(about);
        let previous = self.draft.get(&path);
        let block_size = block_bytes(about.size);
        let known = previous.filter(|entry| block_bytes(entry.size) == block_size);
        let known = known.map_or(&[][..], |entry| &entry.hashes);
        let mut hashes = Vec::with_capacity(known.len());
        let mut changed = ChangedFile::new(header(path.clone(), change::Kind::File, &about));
        let (outbox, deadline, limits) = (&mut self.outbox, self.deadline, self.source.limits);
        self.reader.read::<SourceError>(&file, &path, about.size, &mut |block| {
            if block.offset % READ_BYTES == 0 && deadline.is_some_and(|at| Instant::now() > at) {
                return Err(SourceError::TooSlow { max: limits.frozen });
            }
            if known.get(hashes.len()) != Some(&block.hash) {
                outbox.put_block(&mut changed, &block)?;
            }
            hashes.push(block.hash);
            Ok(())
        })?;
        let is_same = previous.and_then(|entry| entry.origin).is_some_and(|was| {
            let key = |about: &Attributes| (about.kind, about.mode, about.size, about.modified_ns);
            key(&was.about) == key(&about)
        });
        if self.outbox.finish_file(changed, !is_same)? {
            self.touch_parent(&path);
        }
        self.draft.set(&path, Entry::new(origin, hashes));
        self.unsynced.add_file(file);
        Ok(about.size)
    }

    fn origin(&self, about: Attributes) -> Origin {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let read_ns = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
        Origin { about, read_ns, was_running: self.is_running }
    }
}

/// Returns a change without content.
fn header(path: Vec<u8>, kind: change::Kind, about: &Attributes) -> Change {
    Change {
        path,
        kind: kind.into(),
        mode: about.mode,
        modified_ns: about.modified_ns,
        size: if kind == change::Kind::File { about.size } else { 0 },
        ..Change::default()
    }
}

/// Returns the processor time that this thread has used.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
