//! Shares the kernel's queues of events and its watches among the fleets of a node.
//!
//! A queue that overflows costs each of its HOMEs a walk, and one process can fill a queue within
//! milliseconds. So each fleet has queues of its own, and the node raises the kernel's limit of
//! queues when that is necessary. The watches are a pool by the rule of [`fleet_types::share`].

use std::{
    collections::BTreeMap,
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use fleet_types::{FleetName, share};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use crate::{Watcher, watch::Shared};

/// Pause after the queues were emptied, so that busy agents wake the thread only 20 times a second.
const BATCH_PAUSE: Duration = Duration::from_millis(50);
/// Time after which the thread checks whether the watchers still exist.
const IDLE: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };
/// Maximum number of fleets with queues of their own. One thread polls all queues.
const FLEETS_MAX: usize = 1_024;
/// A fleet has two queues, and other programs keep as many.
const QUEUES_PER_FLEET: usize = 4;
/// The kernel's limits for all processes of a user.
const WATCHES_LIMIT: &str = "/proc/sys/fs/inotify/max_user_watches";
const QUEUES_LIMIT: &str = "/proc/sys/fs/inotify/max_user_instances";

/// The watches of one kind that all fleets have together.
#[derive(Debug)]
pub(crate) struct Watches {
    limit: usize,
    taken: AtomicUsize,
}

impl Watches {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, taken: AtomicUsize::new(0) })
    }

    /// Counts a further watch of a fleet that has `own` of them. Returns false if it gets no more.
    pub(crate) fn take(&self, own: usize) -> bool {
        let add = |all: usize| share::has_room(self.limit, all + 1, own + 1).then_some(all + 1);
        self.taken.try_update(Relaxed, Relaxed, add).is_ok()
    }

    pub(crate) fn give_back(&self, count: usize) {
        self.taken.fetch_sub(count, Relaxed);
    }
}

/// The watchers of all fleets on a node.
#[derive(Debug)]
pub struct Watchers {
    /// The watches of directories, and those of files.
    watches: [Arc<Watches>; 2],
    /// The file with the kernel's limit of queues.
    queues_limit: PathBuf,
    by_fleet: Mutex<BTreeMap<FleetName, Watcher>>,
    /// Serves all further fleets together.
    common: Watcher,
    /// Tells the thread of a new queue.
    added: OwnedFd,
}

fn read_limit(file: &Path) -> io::Result<usize> {
    fs::read_to_string(file)?.trim().parse().map_err(io::Error::other)
}

impl Watchers {
    /// Starts a thread that empties the kernel's queues for as long as the result exists.
    ///
    /// With their reserves, directories get half of the user's watches and files three eighths.
    /// Other programs keep the rest, and half of the user's queues.
    pub fn start() -> io::Result<Arc<Self>> {
        let watches: usize = read_limit(WATCHES_LIMIT.as_ref())?;
        let watches_max: [usize; 2] = [watches / 5 * 2, watches / 10 * 3];
        let watchers = Arc::new(Self::new(watches_max, QUEUES_LIMIT.into())?);
        let weak: Weak<Self> = Arc::downgrade(&watchers);
        std::thread::Builder::new().name("home-events".into()).spawn(move || {
            while let Some(watchers) = weak.upgrade() {
                watchers.drain_queues();
            }
        })?;
        Ok(watchers)
    }

    pub(crate) fn new(watches_max: [usize; 2], queues_limit: PathBuf) -> io::Result<Self> {
        let watches: [Arc<Watches>; 2] = watches_max.map(Watches::new);
        let common: Watcher = Watcher::new(watches.clone())?;
        let added: OwnedFd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { watches, queues_limit, by_fleet: Mutex::default(), common, added })
    }

    fn by_fleet(&self) -> MutexGuard<'_, BTreeMap<FleetName, Watcher>> {
        self.by_fleet.lock().expect("no holder panics")
    }

    /// Returns whether this number of fleets can have queues. Raises the kernel's limit if it must.
    fn make_room(&self, fleets: usize) -> bool {
        let needed: usize = fleets * QUEUES_PER_FLEET;
        let raise = || fs::write(&self.queues_limit, needed.next_power_of_two().to_string());
        fleets <= FLEETS_MAX
            && read_limit(&self.queues_limit).is_ok_and(|it| it >= needed || raise().is_ok())
    }

    /// Returns the watcher for the HOMEs of a fleet.
    pub fn of(&self, fleet: &FleetName) -> Watcher {
        let mut by_fleet = self.by_fleet();
        if let Some(known) = by_fleet.get(fleet) {
            return known.clone();
        }
        let own = self.make_room(by_fleet.len() + 1).then(|| Watcher::new(self.watches.clone()));
        let Some(Ok(own)) = own else { return self.common.clone() };
        by_fleet.insert(fleet.clone(), own.clone());
        // This fails only if the thread has yet to read an earlier signal.
        let _ = rustix::io::write(&self.added, &1_u64.to_ne_bytes());
        own
    }

    /// Waits for events, and empties the queues that have some, because a queue holds only 16,384.
    fn drain_queues(&self) {
        let is_unused = |it: &Watcher| it.queues().iter().all(|it| Arc::strong_count(it) == 1);
        let unused: Vec<_> = self.by_fleet().extract_if(.., |_, it| is_unused(it)).collect();
        // Closing a queue takes milliseconds, so it happens outside the lock.
        drop(unused);
        let queues: Vec<Arc<Shared>> = self
            .by_fleet()
            .values()
            .chain([&self.common])
            .flat_map(Watcher::queues)
            .cloned()
            .collect();
        let descriptors = queues.iter().map(|it| &it.queue).chain([&self.added]);
        let mut polled: Vec<PollFd<'_>> =
            descriptors.map(|it| PollFd::new(it, PollFlags::IN)).collect();
        if poll(&mut polled, Some(&IDLE)) == Ok(0) {
            return;
        }
        // This fails if no queue was added.
        let _ = rustix::io::read(&self.added, &mut [0; 8]);
        for (queue, polled) in queues.iter().zip(&polled) {
            if !polled.revents().is_empty() {
                queue.drain(Instant::now());
            }
        }
        std::thread::sleep(BATCH_PAUSE);
    }
}
