//! Learns from the kernel which paths in a HOME change.
//!
//! Problem: a walk through 50,000 files takes a quarter of a second, and the agent would stand
//! still for that long in every round.
//!
//! Choice: inotify watches each directory. fanotify needs no watches, but it reports every write to
//! the file system, also those of the database and of the copies, and not all file systems support
//! it. The HOMEs of one fleet share a queue, see `watchers.rs`.
//!
//! Guarantee: the kernel queues an event before the call that caused it returns, and a process
//! freezes only between two calls. So [`Watch::take`] has all events of a frozen agent, or asks for
//! a walk.
//!
//! Gaps: some writes cause no event in a watched directory, see `unwatched.rs`. The watches of
//! single files have a second queue, so that a program that reads many files costs no walk. Each
//! round also compares a share of all files, and the first round after a stop compares all.

use std::{
    collections::{HashMap, HashSet},
    fmt, io,
    mem::MaybeUninit,
    os::fd::{AsRawFd, OwnedFd},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use rustix::{
    fs::{
        AtFlags,
        inotify::{self, CreateFlags, ReadFlags, WatchFlags},
        statat,
    },
    io::{Errno, ioctl_fionread},
};

use crate::{
    Skip,
    index::Name,
    marks::{Mark, Marks},
    tree::{Tree, split},
    watchers::Watches,
};

/// Size of the buffer for events, and the smallest size of an event, in bytes.
const BUFFER_BYTES: usize = 16 << 10;
const EVENT_BYTES_MIN: u64 = 16;
/// Time for which [`Shared::drain`] leaves a queue alone that has overflowed. Its HOMEs need a walk
/// anyway, and a flood would keep the daemon busy at the expense of other fleets.
const FLOOD_PAUSE: Duration = Duration::from_millis(250);
/// Number of files that take less time to compare than to watch.
const FEW_FILES: usize = 64;

/// Events that change the names in a directory.
const NAMES: ReadFlags = ReadFlags::CREATE
    .union(ReadFlags::DELETE)
    .union(ReadFlags::MOVED_FROM)
    .union(ReadFlags::MOVED_TO);
/// Events that end the watch of a directory, or take the directory from its path.
const LEAVING: ReadFlags = ReadFlags::IGNORED.union(ReadFlags::MOVE_SELF);
/// All events to report. `CLOSE_WRITE` also tells of the end of a memory mapping.
const EVENTS: WatchFlags = WatchFlags::from_bits_retain(NAMES.bits())
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::ONLYDIR);
/// Events that end the watch of a file.
const FILE_EVENTS: WatchFlags = WatchFlags::OPEN
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::ONESHOT)
    .union(WatchFlags::DONT_FOLLOW);

/// Receives the kernel's reports on changes in the HOMEs of a fleet. Clones share the queues.
#[derive(Clone, Debug)]
pub struct Watcher {
    directories: Arc<Shared>,
    /// Treats each file as a directory without content, whose path is the number of its inode.
    files: Arc<Shared>,
    /// Number of unwatched files that a HOME may have besides its open ones.
    pub(crate) few_files: usize,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) queue: OwnedFd,
    watches: Arc<Watches>,
    /// A reader of the queue holds this lock until `state` has its events. The value is the end of
    /// the latest [`FLOOD_PAUSE`].
    reading: Mutex<Option<Instant>>,
    /// Nobody holds this lock while reading the queue, because async tasks need it.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The path that each [`Watch`] has for a directory, by the kernel's number of the directory.
    /// A HOME has two watches while two nodes copy it.
    directories: HashMap<i32, Vec<(u64, Name)>>,
    homes: HashMap<u64, Watched>,
    last_id: u64,
}

/// State of one [`Watch`].
#[derive(Debug, Default)]
struct Watched {
    marks: Marks,
    directories: HashSet<i32>,
    listener: Option<WriteListener>,
}

/// Waits for the next write to a file outside `skip`.
struct WriteListener {
    skip: Skip,
    tell: Box<dyn FnOnce() + Send>,
}

impl fmt::Debug for WriteListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteListener").finish_non_exhaustive()
    }
}

fn is_write(path: &[u8], mark: Mark, skip: &Skip) -> bool {
    mark.is_written && !skip.contains(path, |_| true)
}

impl Watched {
    fn has_writes(&self, skip: &Skip) -> bool {
        self.marks.iter().any(|(path, mark)| is_write(path, mark, skip))
    }
}

impl Watcher {
    /// Returns a watcher whose queues only [`Watch::take`] and [`Shared::drain`] empty.
    pub(crate) fn new([directories, files]: [Arc<Watches>; 2]) -> io::Result<Self> {
        let (directories, files) = (Shared::new(directories)?, Shared::new(files)?);
        Ok(Self { directories, files, few_files: FEW_FILES })
    }

    /// Returns a watcher that shares its watches with nobody.
    #[cfg(test)]
    pub(crate) fn without_threads(directories_max: usize, files_max: usize) -> io::Result<Self> {
        Self::new([directories_max, files_max].map(Watches::new))
    }

    pub(crate) fn queues(&self) -> [&Arc<Shared>; 2] {
        [&self.directories, &self.files]
    }

    /// Returns a watch without directories.
    pub(crate) fn watch(&self) -> Watch {
        Watch::new(&self.directories)
    }

    /// Returns a watch for [`Watch::add_file`].
    pub(crate) fn watch_of_files(&self) -> Watch {
        Watch::new(&self.files)
    }
}

impl Shared {
    fn new(watches: Arc<Watches>) -> io::Result<Arc<Self>> {
        let queue = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        Ok(Arc::new(Self { queue, watches, reading: Mutex::default(), state: Mutex::default() }))
    }

    /// Empties the queue, unless another reader does so or the queue has just overflowed.
    pub(crate) fn drain(&self, now: Instant) {
        if let Ok(mut paused_until) = self.reading.try_lock()
            && paused_until.is_none_or(|end| end <= now)
        {
            self.read(&mut paused_until, u64::MAX);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Returns the state after all events that the kernel has queued so far.
    fn current_state(&self) -> MutexGuard<'_, State> {
        self.read(&mut self.reading.lock().expect("no holder panics"), u64::MAX);
        self.state()
    }

    /// Reads whole buffers until `count` events are noted, or all that are queued.
    fn read(&self, paused_until: &mut Option<Instant>, count: u64) {
        if self.read_events(paused_until, count).is_err() {
            self.state().lose_events();
        }
    }

    fn read_events(&self, paused_until: &mut Option<Instant>, count: u64) -> Result<(), Errno> {
        // Later events can wait. Otherwise a busy agent could keep this loop running.
        let mut events_left = count.min(ioctl_fionread(&self.queue)? / EVENT_BYTES_MIN);
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut events = inotify::Reader::new(&self.queue, &mut buffer);
        while events_left > 0 || !events.is_buffer_empty() {
            let event = match events.next() {
                Err(Errno::AGAIN) => break,
                event => event?,
            };
            events_left = events_left.saturating_sub(1);
            let name = event.file_name().map_or(&[][..], |name| name.to_bytes());
            if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                *paused_until = Some(Instant::now() + FLOOD_PAUSE);
            }
            let mut state = self.state();
            let watched: usize = state.directories.len();
            state.note(event.wd(), event.events(), name);
            self.watches.give_back(watched - state.directories.len());
        }
        Ok(())
    }
}

impl State {
    fn lose_events(&mut self) {
        self.homes.values_mut().for_each(|home| home.marks.needs_walk = true);
    }

    /// Marks the paths that an event is about. `name` is empty for the directory itself.
    fn note(&mut self, directory: i32, event: ReadFlags, name: &[u8]) {
        if event.contains(ReadFlags::QUEUE_OVERFLOW) {
            return self.lose_events();
        }
        let mark = Mark {
            is_written: event.contains(ReadFlags::MODIFY),
            is_replaced: event.contains(ReadFlags::ISDIR) && event.intersects(NAMES),
        };
        let is_ended = event.contains(ReadFlags::IGNORED);
        for (id, parent) in self.directories.get(&directory).into_iter().flatten() {
            let Some(home) = self.homes.get_mut(id) else { continue };
            if is_ended {
                home.directories.remove(&directory);
            }
            // The parent reports any other directory that leaves.
            home.marks.needs_walk |= parent.is_empty() && event.intersects(LEAVING);
            if name.is_empty() || event.intersects(NAMES) {
                home.marks.add_limited(parent.clone(), Mark::default());
            }
            if !name.is_empty() {
                let slash: &[u8] = if parent.is_empty() { b"" } else { b"/" };
                let path = [&**parent, slash, name].concat();
                home.marks.add_limited(path.as_slice(), mark);
                if let Some(listener) = home.listener.take_if(|it| is_write(&path, mark, &it.skip))
                {
                    (listener.tell)();
                }
            }
        }
        if is_ended {
            self.directories.remove(&directory);
        }
    }
}

/// Collects the changes of one HOME for one copy, until this value is dropped.
#[derive(Debug)]
pub(crate) struct Watch {
    shared: Arc<Shared>,
    id: u64,
}

impl Watch {
    fn new(shared: &Arc<Shared>) -> Self {
        let mut state = shared.state();
        state.last_id += 1;
        let id = state.last_id;
        state.homes.insert(id, Watched::default());
        Self { shared: Arc::clone(shared), id }
    }

    /// Returns an empty watch with the same queue.
    pub(crate) fn successor(&self) -> Self {
        Self::new(&self.shared)
    }

    /// Watches an open directory, or notes its new path. Call this method before the directory is
    /// listed, so that each change is either in the list or in an event.
    pub(crate) fn add(&self, directory: &OwnedFd, path: Name) -> io::Result<()> {
        // The agent could lead a path elsewhere, but not a descriptor.
        self.insert(format!("/proc/self/fd/{}", directory.as_raw_fd()).as_bytes(), EVENTS, path)
    }

    /// Watches a file until its first event, which marks the bytes of `inode`. Returns false if
    /// `path` has another file now, and fails if no watch is left.
    ///
    /// The file is not opened, because that would end the watch of another copy.
    pub(crate) fn add_file(&self, tree: &Tree, path: &[u8], inode: u64) -> io::Result<bool> {
        let (parent, name) = split(path);
        let Ok(parent) = tree.directory(parent) else { return Ok(false) };
        let file: Vec<u8> =
            [format!("/proc/self/fd/{}/", parent.as_raw_fd()).as_bytes(), name].concat();
        match self.insert(&file, FILE_EVENTS, inode.to_ne_bytes().into()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            inserted => inserted?,
        }
        Ok(statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(|it| it.st_ino == inode))
    }

    fn insert(&self, watched: &[u8], events: WatchFlags, path: Name) -> io::Result<()> {
        let mut state = self.shared.state();
        let number = inotify::add_watch(&self.shared.queue, watched, events)?;
        let is_new: bool = !state.directories.contains_key(&number);
        if is_new && !self.shared.watches.take(state.directories.len()) {
            inotify::remove_watch(&self.shared.queue, number)?;
            return Err(Errno::NOSPC.into());
        }
        let paths = state.directories.entry(number).or_default();
        paths.retain(|(id, _)| *id != self.id);
        paths.reserve_exact(1);
        paths.push((self.id, path));
        state.homes.entry(self.id).or_default().directories.insert(number);
        Ok(())
    }

    /// Returns the paths that have changed since the last call.
    pub(crate) fn take(&self) -> Marks {
        std::mem::take(&mut self.shared.current_state().homes.entry(self.id).or_default().marks)
    }

    /// Returns whether a file outside `skip` was written since the last [`Watch::take`]. The answer
    /// may lack the latest events, so that the question needs no system call.
    pub(crate) fn has_writes(&self, skip: &Skip) -> bool {
        self.shared.state().homes.get(&self.id).is_some_and(|home| home.has_writes(skip))
    }

    /// Calls `tell` as soon as [`Watch::has_writes`] holds.
    pub(crate) fn on_write(&self, skip: &Skip, tell: Box<dyn FnOnce() + Send>) {
        let mut state = self.shared.state();
        let home = state.homes.entry(self.id).or_default();
        home.listener = None;
        if home.has_writes(skip) {
            tell();
        } else {
            home.listener = Some(WriteListener { skip: skip.clone(), tell });
        }
    }

    /// Returns whether nothing has changed since the last [`Watch::take`].
    pub(crate) fn is_quiet(&self) -> bool {
        self.shared.current_state().homes.get(&self.id).is_some_and(|home| home.marks.is_empty())
    }

    /// Like [`Watch::is_quiet`], but waits for no flood of events, and so may miss a change.
    pub(crate) fn seems_quiet(&self) -> bool {
        if let Ok(mut paused_until) = self.shared.reading.try_lock() {
            self.shared.read(&mut paused_until, 1);
        }
        self.shared.state().homes.get(&self.id).is_some_and(|home| home.marks.is_empty())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let home = self.shared.state().homes.remove(&self.id).unwrap_or_default();
        for (index, number) in home.directories.into_iter().enumerate() {
            // Each removal queues an event, and a large HOME must not fill the queue with them.
            let mut state = if index % 1_000 == 999 {
                self.shared.current_state()
            } else {
                self.shared.state()
            };
            let Some(paths) = state.directories.get_mut(&number) else { continue };
            paths.retain(|(id, _)| *id != self.id);
            if paths.is_empty() {
                state.directories.remove(&number);
                self.shared.watches.give_back(1);
                // This fails if the directory was deleted, which has ended the watch.
                let _ = inotify::remove_watch(&self.shared.queue, number);
            }
        }
    }
}
