//! Finds the paths in a HOME that differ from the index.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use fleet_proto::home::{Change, change};
use fleet_types::{FleetName, limits::HOME_INDEX_PATH_BYTES};
use rustix::fs::fstat;

use crate::{
    Index, IndexMemory, Skip, Source, SourceError, Watcher,
    attributes::{Attributes, Kind},
    error::At,
    index::{Files, IN_FLIGHT_NS, Name},
    left_out::Reason,
    marks::{Mark, Marks},
    memory::Claim,
    open_files::{Listed, Mappings, open_for_writing},
    round::{LOOK_BYTES, Reading},
    tree::{Seen, Tree, below, split},
    unwatched::Unwatched,
    watch::Watch,
};

/// Pause before a HOME is watched again that had too many directories for the kernel.
const REFUSED_PAUSE: Duration = Duration::from_secs(600);

/// Knowledge of the changes in a HOME that lasts from round to round.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// The directory and the patterns for which the other fields hold.
    pub(crate) subject: Option<Subject>,
    /// None while every pass has to walk through HOME.
    pub(crate) watch: Option<Watch>,
    /// Time at which the kernel last refused to watch a directory.
    refused: Option<Instant>,
    /// Paths that may have changed since the last complete round. A failed round leaves them here.
    pub(crate) unsent: Marks,
    /// The events that the last pass has taken.
    pub(crate) recent: Marks,
    /// The mappings at the last freeze, and all that were seen since.
    pub(crate) mappings: Mappings,
    pub(crate) listed: Listed,
    pub(crate) unwatched: Unwatched,
    /// True if the copy lacks only the changes that events or a comparison will show.
    pub(crate) is_settled: bool,
    /// True if the agent could change files during the last complete round.
    was_running: bool,
    /// The last path that was compared without an event.
    swept: Name,
    /// Paths that the copy does not have, or whose content it does not have.
    pub(crate) left_out: BTreeMap<Vec<u8>, Reason>,
    /// None until a round with [`Source::memory`].
    claim: Option<Claim>,
}

/// A number of paths, and their length together in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Paths {
    count: u64,
    bytes: u64,
}

impl Paths {
    fn of(files: &Files) -> Self {
        Self { count: files.len() as u64, bytes: files.path_bytes }
    }

    fn and(self, path: &[u8]) -> Self {
        Self { count: self.count + 1, bytes: self.bytes + path.len() as u64 }
    }

    /// Returns the memory that the paths take in an index and its round, in bytes.
    fn memory(self) -> u64 {
        self.count * HOME_INDEX_PATH_BYTES + self.bytes
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// Path without symbolic links.
    pub(crate) home: PathBuf,
    pub(crate) device: u64,
    pub(crate) inode: u64,
    uid: u32,
    pub(crate) skip: Skip,
}

/// A path that a pass has to read.
pub(crate) enum Changed {
    Directory(Box<Attributes>),
    Link(Box<Attributes>),
    File,
}

impl Index {
    /// Counts this index in a pool, until the index is dropped. Returns false if it does not fit.
    pub fn claim(&mut self, memory: &Arc<IndexMemory>, fleet: &FleetName) -> bool {
        let bytes: u64 = Paths::of(&self.files).memory() + self.files.hash_bytes();
        self.tracking.claim(memory, fleet, bytes)
    }
}

impl Tracking {
    fn claim(&mut self, memory: &Arc<IndexMemory>, fleet: &FleetName, bytes: u64) -> bool {
        self.claim.take_if(|it| !it.is_in(memory));
        let claim: &mut Claim = self.claim.get_or_insert_with(|| Claim::new(memory, fleet));
        claim.resize(usize::try_from(bytes).unwrap_or(usize::MAX / 2))
    }

    /// Returns the marks for the first pass of a round.
    pub(crate) fn start_round(
        &mut self,
        source: &Source<'_>,
        tree: &Tree,
        files: &Files,
        is_running: bool,
    ) -> io::Result<Marks> {
        self.is_settled = false;
        let (root, home) = (fstat(tree.root())?, fs::canonicalize(source.home)?);
        let (uid, skip) = (source.uid, source.skip.clone());
        let subject = Some(Subject { home, device: root.st_dev, inode: root.st_ino, uid, skip });
        if self.subject != subject || source.watcher.is_none() {
            (self.subject, self.watch) = (subject, None);
        }
        if self.watch.is_none() || !is_running {
            (self.mappings, self.listed) = Default::default();
        }
        if self.watch.is_none() {
            let may_watch = self.refused.is_none_or(|at| at.elapsed() >= REFUSED_PAUSE);
            let watcher: Option<&Watcher> = source.watcher.filter(|_| may_watch);
            self.watch = watcher.map(Watcher::watch);
            self.unwatched = watcher.map(|it| Unwatched::new(it, files)).unwrap_or_default();
            self.unsent.needs_walk = true;
        }
        self.unwatched.take_events();
        self.unwatched.forget_removed(files);
        // A planned move must lose nothing, not even a change without an event.
        self.unsent.needs_walk |= !is_running && !self.is_quiet();
        let mut marks = self.unsent.clone();
        if let Some(rounds) = source.limits.sweep_rounds.filter(|_| !marks.needs_walk) {
            self.sweep(files, files.len().div_ceil(rounds.get()), &mut marks);
        }
        Ok(marks)
    }

    /// Marks the next `count` paths, so that a change without an event is found in the end.
    pub(crate) fn sweep(&mut self, files: &Files, count: usize, marks: &mut Marks) {
        let mut last: Name = self.swept.clone();
        for path in files.after(&self.swept).chain(files.after(b"")).take(count) {
            marks.add(path.clone(), Mark::default());
            last = path.clone();
        }
        self.swept = last;
    }

    /// Marks the files that are mapped for writing, because a mapping may change and end before the
    /// next pass.
    pub(crate) fn mark_mapped(&self, files: &Files, marks: &mut Marks) {
        let paths = self.mappings.writable.iter().flat_map(|inode| files.names_of(*inode));
        paths.for_each(|path| marks.add(path.clone(), Mark::WRITTEN));
    }

    /// Notes that the copy has everything except `unsent`.
    pub(crate) fn finish_round(&mut self, unsent: Marks, was_running: bool) {
        (self.unsent, self.recent, self.was_running) = (unsent, Marks::default(), was_running);
        self.is_settled = true;
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    pub(crate) fn is_quiet(&self) -> bool {
        let is_sent = !self.was_running && self.unsent.is_empty();
        is_sent && self.has_no_events()
    }

    pub(crate) fn has_no_events(&self) -> bool {
        self.watch.as_ref().is_some_and(Watch::is_quiet)
    }

    pub(crate) fn has_writes(&self) -> bool {
        let watched: Option<(&Watch, &Subject)> = self.watch.as_ref().zip(self.subject.as_ref());
        watched.is_some_and(|(watch, subject)| watch.has_writes(&subject.skip))
    }

    /// Like [`Tracking::has_writes`], but also knows the latest events.
    pub(crate) fn has_writes_now(&self) -> bool {
        !self.has_no_events() && self.has_writes()
    }

    /// Forgets what was left out in a directory.
    fn forget_below(&mut self, path: &[u8]) {
        let inside = self.left_out.range::<[u8], _>(below(path).bounds());
        let inside: Vec<_> = inside.map(|(path, _)| path.clone()).collect();
        for path in inside {
            self.left_out.remove(&path);
        }
    }
}

impl Reading<'_> {
    /// Lists the agent's mappings, once in a pass. A frozen pass also completes the proofs of
    /// `unwatched.rs`.
    pub(crate) fn look_at_processes(&mut self) -> Result<(), SourceError> {
        let Tracking { subject, mappings, listed, unwatched, .. } = &mut *self.tracking;
        let Some((agent, subject)) = self.agent.zip(subject.as_ref()) else { return Ok(()) };
        if std::mem::replace(&mut self.pass.has_looked, true) {
            return Ok(());
        }
        let processes: Vec<u32> = agent.processes().map_err(SourceError::Freeze)?;
        let found: Mappings = listed.find(subject, &processes, self.pass.is_frozen)?;
        mappings.add(&found);
        self.needs_freeze |= *mappings != found;
        if self.pass.is_frozen && agent.is_holding() {
            *mappings = found;
            unwatched.prove(|| {
                let mut open = open_for_writing(subject.device, &processes)?;
                open.extend(mappings.writable.iter().chain(&mappings.protected));
                agent.is_holding().then_some(open)
            });
        }
        Ok(())
    }

    /// Marks the paths that the agent may have changed without an event, and tells of the moment up
    /// to which the pass has all writes. Returns the number of the unwatched files among them.
    pub(crate) fn mark_unreported(&mut self, marks: &mut Marks) -> Result<usize, SourceError> {
        let (is_frozen, on_moment) = (self.pass.is_frozen, self.source.on_moment);
        on_moment.filter(|_| !is_frozen).inspect(|tell| tell());
        self.tracking.unwatched.take_events();
        self.look_at_processes()?;
        self.tracking.mark_mapped(self.draft.files(), marks);
        if is_frozen {
            marks.add_events(&self.for_freeze);
            if self.tracking.unwatched.are_many() {
                // The round has all writes up to the moment of an earlier pass, if one has told it.
                return if self.is_hurried { Err(SourceError::EventsLost) } else { Ok(0) };
            }
            on_moment.inspect(|tell| tell());
        }
        Ok(self.tracking.unwatched.mark(self.draft.files(), marks))
    }

    /// Returns the paths that may have changed since the last pass.
    pub(crate) fn take_marks(&mut self) -> Marks {
        let mut marks = std::mem::take(&mut self.next);
        let Some(watch) = &self.tracking.watch else {
            marks.needs_walk = true;
            return marks;
        };
        self.tracking.recent = watch.take();
        self.tracking.unsent.add_events(&self.tracking.recent);
        marks.add_events(&self.tracking.recent);
        marks
    }

    /// Collects the paths that the pass has to read, and sends the removal of those that are gone.
    pub(crate) fn find_changes(&mut self, marks: &Marks) -> Result<(), SourceError> {
        if marks.needs_walk {
            self.walk(b"")?;
        }
        for (path, mark) in marks.iter() {
            if !marks.needs_walk {
                self.examine(path, mark)?;
            } else if mark.is_written {
                self.examine(path, Mark::WRITTEN)?;
            }
        }
        // A file with several names is sent under one of them, and the others are linked anew.
        for inode in std::mem::take(&mut self.pass.linked) {
            for path in self.draft.files().names_of(inode) {
                self.pass.changed.entry(path.clone()).or_insert(Changed::File);
            }
        }
        self.claim_memory()
    }

    /// Fails unless the index may have the paths that the pass has found.
    fn claim_memory(&mut self) -> Result<(), SourceError> {
        let files = self.draft.files();
        let new = self.pass.changed.keys().map(|path| &**path).filter(|it| files.get(it).is_none());
        let further = new.chain(self.tracking.left_out.keys().map(Vec::as_slice));
        let paths: Paths = further.fold(Paths::of(files), Paths::and);
        self.check_limits(paths)?;
        let Some((memory, fleet)) = self.source.memory else { return Ok(()) };
        let fits: bool = self.tracking.claim(memory, fleet, paths.memory() + files.hash_bytes());
        if fits { Ok(()) } else { Err(SourceError::ShareUsedUp) }
    }

    fn check_limits(&self, paths: Paths) -> Result<(), SourceError> {
        let Source { limits, memory, .. } = self.source;
        // One of the paths is HOME itself.
        limits.check_entries(paths.count.saturating_sub(1))?;
        limits.check_path_bytes(paths.bytes)?;
        if memory.is_some() && paths.memory() > limits.index_bytes {
            return Err(SourceError::IndexTooLarge { max: limits.index_bytes });
        }
        Ok(())
    }

    /// Counts a path before it takes memory. The paths of the index count only at the end of the
    /// search, because some of them may be gone.
    fn count_new_path(&mut self, path: &[u8]) -> Result<(), SourceError> {
        self.pass.new_paths = self.pass.new_paths.and(path);
        self.check_limits(self.pass.new_paths)
    }

    /// Returns the name that the pass, the index or an event has for a path, or else a new name.
    fn name(&self, path: &[u8]) -> Name {
        let (files, Tracking { unsent, recent, .. }) = (self.draft.files(), &*self.tracking);
        let found: Option<&Name> = self.pass.changed.get_key_value(path).map(|it| it.0);
        let marked: Option<&Name> =
            unsent.name(path).or_else(|| recent.name(path)).filter(|_| files.get(path).is_none());
        found.or(marked).map_or_else(|| files.name(path), Name::clone)
    }

    /// Returns whether the copy has the directory that contains `path`.
    pub(crate) fn has_parent(&self, path: &[u8]) -> bool {
        let parent = self.draft.files().get(split(path).0);
        path.is_empty() || parent.is_some_and(|parent| parent.about(Kind::Directory).is_some())
    }

    /// Compares one path with the index.
    fn examine(&mut self, path: &[u8], mark: Mark) -> Result<(), SourceError> {
        // The walk through a new directory finds its content.
        if !self.has_parent(path) {
            return Ok(());
        }
        self.outbox.check_time()?;
        self.pass.work += LOOK_BYTES;
        let known = self.draft.files().get(path).and_then(|entry| entry.about(Kind::Directory));
        let known = known.map(|about| about.inode);
        let about = match self.tree.look(path, self.source.skip).at_inner(path)? {
            Some(Seen::Entry(about)) => about,
            Some(Seen::LeftOut(Reason::TooDeep)) => {
                self.tracking.left_out.insert(split(path).0.to_vec(), Reason::TooDeep);
                return Ok(());
            }
            Some(Seen::LeftOut(reason)) => return self.leave_out(path, reason),
            Some(Seen::Opened(_)) | None => return self.remove(path),
        };
        if about.kind == Kind::Directory && (mark.is_replaced || known != Some(about.inode)) {
            return self.walk(path);
        }
        if about.kind != Kind::Directory {
            self.tracking.left_out.remove(path);
        }
        self.compare(path, &about, mark.is_written)
    }

    /// Compares a directory and everything in it with the index, and watches all directories.
    fn walk(&mut self, directory: &[u8]) -> Result<(), SourceError> {
        self.tracking.left_out.remove(directory);
        self.tracking.forget_below(directory);
        self.draft.start_walk();
        let (tree, source, mut entries) = (self.tree, self.source, 0);
        tree.walk_from::<SourceError>(directory, source.skip, &mut |path, seen| {
            self.outbox.check_time()?;
            let about = match seen {
                Seen::Entry(about) => about,
                Seen::LeftOut(reason) => {
                    self.count_new_path(path)?;
                    self.tracking.left_out.insert(path.to_vec(), reason);
                    return source.limits.check_entries(self.tracking.left_out.len() as u64);
                }
                Seen::Opened(opened) => {
                    let watch: Option<&Watch> = self.tracking.watch.as_ref();
                    if watch.is_some_and(|it| it.add(opened, self.name(path)).is_err()) {
                        (self.tracking.watch, self.tracking.refused) = (None, Some(Instant::now()));
                    }
                    // The directory may have changed before it was watched.
                    let about = Attributes::new(&fstat(opened).at_inner(path)?);
                    return self.compare(path, &about, false);
                }
            };
            self.pass.work += LOOK_BYTES;
            entries += u64::from(!path.is_empty());
            source.limits.check_entries(entries)?;
            self.compare(path, &about, false)
        })?;
        for path in self.draft.missing(directory) {
            self.remove_entry(&path)?;
        }
        Ok(())
    }

    /// Compares the attributes that a path has now with the index.
    fn compare(
        &mut self,
        path: &[u8],
        about: &Attributes,
        is_written: bool,
    ) -> Result<(), SourceError> {
        if let Some(reason) = self.source.refusal(about) {
            return self.leave_out(path, reason);
        }
        let origin = self.draft.find(path).map(|entry| entry.origin);
        let is_running = self.agent.is_some();
        if !is_written && origin.flatten().is_some_and(|it| it.is_current(about, is_running)) {
            return Ok(());
        }
        if !is_written && origin.flatten().is_some_and(|it| self.may_be_midway(&it.about, about)) {
            self.for_freeze.add(path, Mark::WRITTEN);
        }
        let is_other_kind = match origin {
            Some(Some(origin)) => origin.about.kind != about.kind,
            // The list of the other node has no kinds, but only a directory has content.
            Some(None) => {
                about.kind != Kind::Directory && self.draft.files().below(path).next().is_some()
            }
            None => false,
        };
        if is_other_kind {
            self.remove(path)?;
        }
        let changed = match about.kind {
            Kind::Directory => Changed::Directory(Box::new(*about)),
            Kind::Link => Changed::Link(Box::new(*about)),
            Kind::File | Kind::Other => {
                self.note_names(Some(about));
                self.note_names(origin.flatten().map(|origin| origin.about).as_ref());
                Changed::File
            }
        };
        let name: Name = self.name(path);
        if self.pass.changed.insert(name, changed).is_none() && origin.is_none() {
            self.count_new_path(path)?;
        }
        Ok(())
    }

    /// Returns whether a write that has caused no event may still be under way. Its end would cause
    /// none either, and would leave the times as they are.
    fn may_be_midway(&self, was: &Attributes, now: &Attributes) -> bool {
        (now.kind, now.inode) == (Kind::File, was.inode)
            && now.modified_ns != was.modified_ns
            && now.changed_ns.saturating_add(IN_FLIGHT_NS) > self.pass.began_ns
    }

    /// Notes that all names of a file have to be read, because one of them has changed.
    fn note_names(&mut self, about: Option<&Attributes>) {
        let linked = about.filter(|about| about.kind == Kind::File && about.links > 1);
        self.pass.linked.extend(linked.map(|about| about.inode));
    }

    pub(crate) fn leave_out(&mut self, path: &[u8], reason: Reason) -> Result<(), SourceError> {
        self.remove(path)?;
        self.tracking.left_out.insert(path.to_vec(), reason);
        Ok(())
    }

    /// Forgets a path that is gone, with everything below it.
    fn remove(&mut self, path: &[u8]) -> Result<(), SourceError> {
        self.tracking.left_out.remove(path);
        self.tracking.forget_below(path);
        self.remove_entry(path)
    }

    /// Removes a path from the copy, with everything below it.
    pub(crate) fn remove_entry(&mut self, path: &[u8]) -> Result<(), SourceError> {
        if path.is_empty() || self.draft.files().get(path).is_none() {
            return Ok(());
        }
        let inside = self.draft.files().below(path).map(|(path, _)| path.clone());
        for gone in inside.chain([path.into()]).collect::<Vec<Name>>() {
            self.outbox.check_time()?;
            let about = self.draft.files().get(&gone).and_then(|it| it.about(Kind::File)).copied();
            self.note_names(about.as_ref());
            self.hard_links.remove(&*gone);
            self.draft.set(&gone, None);
        }
        self.touch_parent(path);
        let kind = change::Kind::Removed.into();
        self.outbox.put(Change { path: path.to_vec(), kind, ..Change::default() })
    }
}
