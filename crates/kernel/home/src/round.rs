//! One round: the passes through the changes of a HOME, and the freeze.
//!
//! A pass has two steps. `finding.rs` finds the paths that differ from the index, and `sending.rs`
//! reads and sends them. Passes repeat while the agent runs, until little is left. A last pass
//! follows while the agent stands still, so that the copy shows HOME at one moment.
//!
//! While an acknowledgement waits, the early passes leave busy files to the last one, which would
//! have to read them again anyway. The last pass then takes as long as it needs.
//!
//! After each step the draft of the index says what the copy has once it has applied all changes so
//! far. The parent of each entry is an entry for a directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io, thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use fleet_proto::home::Change;

use crate::{
    Freezer, Index, Round, Source, SourceError,
    blocks::BlockReader,
    error::At,
    finding::{Changed, Paths, Tracking},
    index::{Draft, Name},
    marks::Marks,
    open_files::Listed,
    outbox::Outbox,
    tree::Tree,
    unsynced::Unsynced,
};

/// Maximum number of passes before the agent is frozen.
const PASSES_MAX: usize = 5;
/// Freeze the agent once a pass had to read at most this many bytes.
pub(crate) const LITTLE_BYTES: u64 = 4 << 20;
/// Number of bytes that can be read in the time that a look at one path takes.
pub(crate) const LOOK_BYTES: u64 = 16 << 10;
/// Maximum number of freezes in a round.
const FREEZES_MAX: usize = 3;
/// A round that has sent this many bytes prefers a long freeze to sending them again.
const MUCH_BYTES: usize = 16 << 20;
/// Number of entries up to which a walk through HOME is short enough for a freeze.
const FEW_ENTRIES: usize = 1_000;

/// Returns the time in nanoseconds since 1970.
pub(crate) fn now_ns() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_nanos()).unwrap_or(i64::MAX)
}

/// Thaws the agent when it is dropped, so that also after an error or a panic.
struct Frozen<'a>(&'a dyn Freezer);

impl<'a> Frozen<'a> {
    fn new(freezer: &'a dyn Freezer) -> Result<Self, SourceError> {
        let frozen = Self(freezer);
        freezer.freeze().map_err(SourceError::Freeze)?;
        Ok(frozen)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.0.thaw();
    }
}

/// State of one [`Source::sync`].
pub(crate) struct Reading<'a> {
    pub(crate) source: &'a Source<'a>,
    pub(crate) tree: &'a Tree,
    /// None if the agent does not run.
    pub(crate) agent: Option<&'a dyn Freezer>,
    pub(crate) tracking: &'a mut Tracking,
    pub(crate) draft: Draft<'a>,
    pub(crate) outbox: Outbox<'a>,
    pub(crate) reader: BlockReader,
    pub(crate) unsynced: Unsynced,
    /// Directories in which something has changed.
    pub(crate) directories: BTreeSet<Name>,
    /// Directories whose own times or attributes have changed. All others have the same names as
    /// before, and need no sync.
    pub(crate) modified_directories: BTreeSet<Name>,
    /// Further names of files, each with the name that has the content. They are sent last.
    pub(crate) hard_links: BTreeMap<Name, Name>,
    /// Paths for the next pass, besides those that events will name.
    pub(crate) next: Marks,
    /// Paths that the frozen pass has to read again.
    pub(crate) for_freeze: Marks,
    /// True if a mapping seems to have ended, which only a freeze can confirm.
    pub(crate) needs_freeze: bool,
    pub(crate) pass: Pass,
    /// True while passes leave work to the freeze that is sure to follow.
    pub(crate) is_hurried: bool,
    /// Time for which the agent stood still.
    frozen: Duration,
    /// The file with the number of the state that the round has read.
    number: Option<File>,
}

/// State of one pass.
#[derive(Default)]
pub(crate) struct Pass {
    /// Time at which the pass began, in nanoseconds since 1970.
    pub(crate) began_ns: i64,
    /// True if the agent stands still.
    pub(crate) is_frozen: bool,
    /// True once the pass has listed the mappings of the agent.
    pub(crate) has_looked: bool,
    /// Paths to read.
    pub(crate) changed: BTreeMap<Name, Changed>,
    /// The paths that the pass has found and that the index lacks.
    pub(crate) new_paths: Paths,
    /// Inodes of files with several names, of which one name has changed.
    pub(crate) linked: BTreeSet<u64>,
    /// Number of bytes that were read, and [`LOOK_BYTES`] for each path.
    pub(crate) work: u64,
}

impl<'a> Reading<'a> {
    pub(crate) fn new(
        source: &'a Source<'a>,
        tree: &'a Tree,
        index: &'a mut Index,
        agent: Option<&'a dyn Freezer>,
        send: &'a mut dyn FnMut(Vec<Change>) -> io::Result<()>,
    ) -> Result<Self, SourceError> {
        let Index { files, tracking } = index;
        let next = tracking.start_round(source, tree, files, agent.is_some()).at(source.home)?;
        let is_hurried: bool = source.is_awaited
            && agent.is_some()
            && !tracking.unwatched.are_many()
            && tracking.has_writes_now();
        Ok(Self {
            is_hurried,
            source,
            tree,
            agent,
            tracking,
            draft: Draft::new(files),
            outbox: Outbox::new(send),
            reader: BlockReader::default(),
            unsynced: Unsynced::default(),
            directories: BTreeSet::new(),
            modified_directories: BTreeSet::new(),
            hard_links: BTreeMap::new(),
            next,
            for_freeze: Marks::default(),
            needs_freeze: false,
            pass: Pass::default(),
            frozen: Duration::ZERO,
            number: None,
        })
    }

    /// Sends all changes, waits until HOME is on disk as it was sent, and keeps the changes of the
    /// index.
    pub(crate) fn run(mut self) -> Result<Round, SourceError> {
        self.pass(true, false)?;
        self.needs_freeze |= self.is_hurried || self.tracking.unwatched.needs_proof();
        match self.agent {
            _ if self.directories.is_empty() && !self.needs_freeze => {}
            Some(agent) => self.reach_one_moment(agent)?,
            None => self.take_number(),
        }
        let changed = !self.directories.is_empty();
        self.send_rest()?;
        if changed {
            // Otherwise a power cut could leave HOME behind its copy, and the next round would
            // damage the copy.
            self.sync().at(self.source.home)?;
        }
        self.draft.commit();
        self.tracking.finish_round(std::mem::take(&mut self.next), self.agent.is_some());
        let files = self.draft.files();
        Ok(Round {
            entries: files.len().saturating_sub(1) as u64,
            bytes: files.bytes(),
            digest: files.digest,
            frozen: self.frozen,
            cpu: Duration::ZERO,
            changed,
            is_watched: self.tracking.is_watched(),
        })
    }

    fn take_number(&mut self) {
        let is_changed: bool = !self.directories.is_empty();
        self.number = self.source.numbering.filter(|_| is_changed).and_then(|take| take());
    }

    /// Syncs the changes and their number at the same time, because an acknowledgement waits.
    fn sync(&mut self) -> io::Result<()> {
        let unsynced: Unsynced = std::mem::take(&mut self.unsynced);
        let Some(number) = &self.number else { return unsynced.sync(self.tree) };
        thread::scope(|scope| {
            let beside = thread::Builder::new().spawn_scoped(scope, || number.sync_data());
            unsynced.sync(self.tree)?;
            beside.map_or_else(|_| number.sync_data(), |it| it.join().expect("a sync never panics"))
        })
    }

    /// Reads and sends what differs from the index. Unless `may_walk` is true, fails if the kernel
    /// has lost events.
    fn pass(&mut self, may_walk: bool, is_frozen: bool) -> Result<(), SourceError> {
        self.pass = Pass { began_ns: now_ns(), is_frozen, ..Pass::default() };
        let mut unreported = Marks::default();
        let is_early: bool = self.is_hurried && !is_frozen;
        let compared: usize = if is_early { 0 } else { self.mark_unreported(&mut unreported)? };
        let mut marks = self.take_marks();
        marks.add_all(unreported);
        if marks.needs_walk && !may_walk {
            return Err(SourceError::EventsLost);
        }
        self.find_changes(&marks)?;
        // A further pass would have to compare these files, too.
        self.pass.work = self.pass.work.saturating_sub(compared as u64 * LOOK_BYTES);
        self.send_changes()?;
        self.tracking.mark_mapped(self.draft.files(), &mut self.next);
        Ok(())
    }

    /// Repeats the pass while the agent runs, for as long as each pass has much less to do.
    fn catch_up(&mut self) -> Result<(), SourceError> {
        for _ in 1..PASSES_MAX {
            let before = self.pass.work;
            if before <= LITTLE_BYTES {
                break;
            }
            self.pass(true, false)?;
            if self.pass.work > before / 2 {
                break;
            }
        }
        Ok(())
    }

    /// Sends the changes up to a moment at which the agent stands still.
    fn reach_one_moment(&mut self, agent: &'a dyn Freezer) -> Result<(), SourceError> {
        if self.tracking.unwatched.needs_proof() {
            let go_on = || self.outbox.check_time();
            self.tracking.unwatched.watch_all(self.tree, self.draft.files(), go_on)?;
            // A proof lasts long, so it relies on no earlier list.
            self.tracking.listed = Listed::default();
            self.is_hurried = false;
            self.pass(true, false)?;
        }
        let limits = self.source.limits;
        let (mut limit, mut freezes) = (limits.frozen, 0);
        loop {
            self.catch_up()?;
            freezes += 1;
            let is_last = freezes == FREEZES_MAX;
            let may_walk =
                is_last || !self.tracking.is_watched() || self.draft.files().len() <= FEW_ENTRIES;
            match self.frozen_pass(agent, limit, may_walk) {
                Err(error) if is_last || self.outbox.has_overrun() => return Err(error),
                Err(SourceError::TooSlow { .. })
                    if limit < limits.frozen_long && self.outbox.sent_bytes() >= MUCH_BYTES =>
                {
                    limit = limits.frozen_long;
                }
                Err(
                    SourceError::EventsLost
                    | SourceError::TooMuchChanged { .. }
                    | SourceError::Freeze(_),
                ) => {}
                done => return done,
            }
            self.is_hurried = false;
            self.pass(true, false)?;
        }
    }

    /// Makes a pass while the agent stands still. If the pass fails, the round goes on as if it had
    /// not happened, unless the pass has sent changes.
    fn frozen_pass(
        &mut self,
        agent: &'a dyn Freezer,
        limit: Duration,
        may_walk: bool,
    ) -> Result<(), SourceError> {
        self.outbox.finish_message()?;
        let (savepoint, hard_links) = (self.draft.savepoint(), self.hard_links.clone());
        let next = self.next.clone();
        self.tracking.recent = Marks::default();
        agent.await_break();
        let began = Instant::now();
        let passed = Frozen::new(agent).and_then(|_frozen| {
            self.outbox.hold(agent, limit);
            self.pass(may_walk, true)?;
            self.outbox.prolong()?;
            // So the numbers of two rounds at once have the order of their contents.
            self.take_number();
            let expired = || SourceError::Freeze(io::Error::other("the freeze reached its limit"));
            agent.is_holding().then_some(()).ok_or_else(expired)
        });
        self.frozen += began.elapsed();
        if passed.is_ok() {
            return self.outbox.release();
        }
        if self.outbox.has_overrun() {
            return passed;
        }
        self.outbox.discard();
        self.draft.undo_after(savepoint);
        (self.hard_links, self.next) = (hard_links, next);
        self.next.add_events(&self.tracking.recent);
        passed
    }
}
