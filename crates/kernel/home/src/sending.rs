//! Reads the paths that differ from the index, and sends their changes.

use std::{collections::HashMap, fs::File, ops::Range};

use fleet_proto::home::{Change, ExtendedAttributes, change};
use prost::Message;
use rustix::{
    fs::{OFlags, fstat},
    io::Errno,
};

use crate::{
    SourceError,
    attributes::{Attributes, Kind, safe_mode},
    blocks::{READ_BYTES, block_bytes},
    digests::mix,
    error::At,
    extended::{self, Found},
    finding::Changed,
    hashes::Hashes,
    index::{Entry, Name, Origin},
    large_files,
    left_out::Reason,
    marks::Mark,
    outbox::ChangedFile,
    round::{LITTLE_BYTES, LOOK_BYTES, Reading, now_ns},
    source::FILE_BYTES_MAX,
    tree::{is_gone, split},
    unsynced::WriteBack,
};

/// A file counts as busy if it changes within this time after a read, in nanoseconds.
const BUSY_NS: i64 = 2_000_000_000;

impl Reading<'_> {
    /// Reads and sends all paths that the pass has found.
    pub(crate) fn send_changes(&mut self) -> Result<(), SourceError> {
        let mut changed: Vec<_> = std::mem::take(&mut self.pass.changed).into_iter().collect();
        // Directories come before their content. Known files come before new ones, so that a new
        // name of a large file travels as a hard link.
        changed.sort_by_cached_key(|(path, changed)| {
            let is_known = self.draft.files().get(path).is_some_and(|it| it.hashes.is_some());
            (
                !matches!(changed, Changed::Directory(_)),
                !is_known && matches!(changed, Changed::File),
            )
        });
        let mut first_names = HashMap::new();
        for (path, changed) in changed {
            self.outbox.check_time()?;
            self.pass.work += LOOK_BYTES;
            if !self.has_parent(&path) {
                // The agent has replaced the directory during the pass.
                continue;
            }
            match changed {
                Changed::Directory(about) => self.send_directory(&path, *about)?,
                Changed::Link(about) => self.send_link(&path, *about)?,
                Changed::File => self.send_file(&path, &mut first_names)?,
            }
        }
        Ok(())
    }

    /// Sends the changes that follow all passes.
    ///
    /// A hard link must name its file in the last state, because a journal may be applied twice.
    pub(crate) fn send_rest(&mut self) -> Result<(), SourceError> {
        for (path, target) in std::mem::take(&mut self.hard_links) {
            let inode = |path: &[u8]| Some(self.draft.files().get(path)?.about(Kind::File)?.inode);
            if inode(&path) != inode(&target) {
                // Somebody else has changed HOME during the last pass.
                return Err(SourceError::EventsLost);
            }
            let kind = change::Kind::HardLink.into();
            let (path, target) = (path.to_vec(), target.to_vec());
            self.outbox.put(Change { path, kind, target, ..Change::default() })?;
        }
        // The receiver changes the times of a directory when it replaces a file in it.
        for path in std::mem::take(&mut self.directories) {
            let entry = self.draft.files().get(&path);
            if let Some(about) = entry.and_then(|entry| entry.about(Kind::Directory)) {
                if self.modified_directories.contains(&path) {
                    self.unsynced.add_directory(&path);
                }
                self.outbox.put(header(&path, change::Kind::Directory, about))?;
            }
        }
        self.outbox.finish_message()
    }

    /// Records that the directory of `path` changes.
    pub(crate) fn touch_parent(&mut self, path: &[u8]) {
        self.directories.insert(self.draft.files().name(split(path).0));
    }

    fn send_directory(&mut self, path: &Name, about: Attributes) -> Result<(), SourceError> {
        self.modified_directories.insert(path.clone());
        let found = match self.tree.directory(path) {
            // Another file system is mounted here, or the next pass finds what is there instead.
            Err(error) if is_gone(error) => Found::default(),
            directory => extended::read(directory.at_inner(path)?).at_inner(path)?,
        };
        let (entry, extended) = self.describe(about, found);
        if !self.has_header(path, &entry) {
            self.touch_parent(path);
            self.directories.insert(path.clone());
            self.outbox
                .put(Change { extended, ..header(path, change::Kind::Directory, &about) })?;
        }
        self.set(path, entry);
        Ok(())
    }

    fn send_link(&mut self, path: &Name, about: Attributes) -> Result<(), SourceError> {
        let target = match self.tree.target(path) {
            Err(error) if is_gone(error) || error == Errno::INVAL => return self.postpone(path),
            target => target.at_inner(path)?,
        };
        let content = mix(&target, 0);
        let entry = Entry { details: content, content, ..self.describe(about, Found::default()).0 };
        if !self.has_header(path, &entry) {
            self.touch_parent(path);
            self.outbox.put(Change { target, ..header(path, change::Kind::Link, &about) })?;
        }
        self.set(path, entry);
        Ok(())
    }

    /// Reads a file and sends the blocks that differ. `first_names` has the name under which the
    /// pass has sent each inode that has several names.
    fn send_file(
        &mut self,
        path: &Name,
        first_names: &mut HashMap<u64, Name>,
    ) -> Result<(), SourceError> {
        let file = match self.tree.open(path, OFlags::RDONLY) {
            Err(Errno::XDEV) => return self.leave_out(path, Reason::Mounted),
            Err(error) if is_gone(error) => return self.postpone(path),
            file => File::from(file.at_inner(path)?),
        };
        let about = Attributes::new(&fstat(&file).at_inner(path)?);
        if about.kind != Kind::File || !self.source.is_copied(&about) {
            return self.postpone(path);
        }
        if about.size > FILE_BYTES_MAX {
            let path = String::from_utf8_lossy(path).into_owned();
            return Err(SourceError::FileTooLarge { path, bytes: about.size });
        }
        self.tracking.unwatched.add(about.inode);
        // The file may get its proof in this round, and a failure must not forget the change.
        self.tracking.unsent.add_limited(path.clone(), Mark::default());
        if self.is_hurried && !self.pass.is_frozen && self.is_busy(path, &about) {
            self.next.add(path.clone(), Mark::WRITTEN);
            return Ok(());
        }
        self.look_at_processes()?;
        if self.tracking.mappings.protected.contains(&about.inode) {
            // Once all pages are clean, the next write through the mapping changes the times.
            file.sync_data().at_inner(path)?;
        }
        let (mut entry, extended) = self.describe(about, extended::read(&file).at_inner(path)?);
        let first = (about.links > 1)
            .then(|| first_names.entry(about.inode).or_insert_with(|| path.clone()).clone());
        if let Some(first) = first.filter(|first| first != path) {
            self.touch_parent(path);
            let content = self.draft.files().get(&first).map_or(0, |it| it.content);
            self.set(path, Entry { is_further_name: true, content, ..entry });
            self.hard_links.insert(path.clone(), first);
            return Ok(());
        }
        if self.is_other_file(path, &about) {
            self.remove_entry(path)?;
        }
        let header = Change { extended, ..header(path, change::Kind::File, &about) };
        let mut changed = ChangedFile::new(header);
        self.outbox.note_file(path, about.stored.min(about.size));
        let hashes = self.send_sound_blocks(&file, &about, &mut changed)?;
        entry.content = hashes.digest();
        entry.hashes = Some(hashes);
        if let Some(origin) = entry.origin.as_mut().filter(|_| self.pass.is_frozen) {
            // The agent has changed nothing since the pass began, so a long read outlasts the tick.
            origin.read_ns = now_ns();
        }
        let has_header = self.has_header(path, &entry);
        if self.outbox.finish_file(changed, !has_header)? {
            self.touch_parent(path);
        }
        self.set(path, entry);
        self.unsynced.add_file(file);
        Ok(())
    }

    /// Returns whether the agent keeps changing parts of a file that the copy has.
    fn is_busy(&self, path: &[u8], about: &Attributes) -> bool {
        let known = self.draft.files().get(path).filter(|entry| entry.hashes.is_some());
        known.and_then(|entry| entry.origin).is_some_and(|was| {
            (was.about.inode, was.about.links, about.links) == (about.inode, 1, 1)
                && about.size <= was.about.size + LITTLE_BYTES
                && block_bytes(about.size) == block_bytes(was.about.size)
                && about.changed_ns < was.read_ns.saturating_add(BUSY_NS)
        })
    }

    /// Returns whether the copy may have a name of another file at `path`. Equal content would
    /// leave the two names linked.
    fn is_other_file(&self, path: &[u8], about: &Attributes) -> bool {
        let files = self.draft.files();
        let Some(entry) = files.get(path) else { return false };
        let was = entry.about(Kind::File).filter(|was| was.inode != about.inode);
        entry.is_further_name || was.is_some_and(|was| files.names_of(was.inode).nth(1).is_some())
    }

    /// Like [`Reading::send_blocks`], but lets no damage of an unchanged file reach the copy.
    fn send_sound_blocks(
        &mut self,
        file: &File,
        about: &Attributes,
        changed: &mut ChangedFile,
    ) -> Result<Hashes, SourceError> {
        let Some(sound) = self.source.stored.of(about) else {
            return self.send_blocks(file, changed);
        };
        let path = changed.header.path.clone();
        let copied =
            self.draft.files().get(&path).filter(|it| (it.size, it.content) == (about.size, sound));
        if let Some(hashes) = copied.and_then(|it| it.hashes.clone()) {
            return Ok(hashes);
        }
        let hashes = self.send_blocks(file, changed)?;
        let after = Attributes::new(&fstat(file).at_inner(&path)?);
        if hashes.digest() != sound && self.source.stored.of(&after).is_some() {
            return Err(SourceError::Damaged { path: String::from_utf8_lossy(&path).into_owned() });
        }
        Ok(hashes)
    }

    /// Sends the blocks that the copy lacks, and returns the hashes of all blocks.
    fn send_blocks(
        &mut self,
        file: &File,
        changed: &mut ChangedFile,
    ) -> Result<Hashes, SourceError> {
        let (path, size) = (changed.header.path.clone(), changed.header.size);
        let previous = self.draft.files().get(&path);
        let known = previous.filter(|entry| block_bytes(entry.size) == block_bytes(size));
        let known: Option<&Hashes> = known.and_then(|entry| entry.hashes.as_ref());
        // The call may wait for the disk, which must not prolong a freeze.
        let start: fn(&File, Range<u64>) =
            if self.pass.is_frozen { |_, _| {} } else { self.source.write_back };
        let mut write_back: WriteBack<'_> = WriteBack { file, start, done: 0 };
        if let Some(known) =
            known.filter(|it| self.source.is_awaited && large_files::fits(it, size))
        {
            self.pass.work += size;
            return large_files::send(write_back, known, changed, &mut self.outbox);
        }
        let mut known = known.map(|it| it.compare(size));
        let (mut hashes, mut checked) = (Hashes::default(), 0);
        self.reader.read::<SourceError>(file, &path, size, &mut |block| {
            if block.offset >= checked + READ_BYTES {
                checked = block.offset;
                self.outbox.check_time()?;
            }
            if !known.as_mut().is_some_and(|known| known.is_same(&block)) {
                write_back.reach(block.offset);
                self.outbox.put_block(changed, &block)?;
            }
            hashes.push(&block, size);
            Ok(())
        })?;
        self.pass.work += hashes.len() as u64 * block_bytes(size);
        hashes.shrink_to_fit();
        Ok(hashes)
    }

    /// Leaves a path to the next pass, because something else has taken its place during this one.
    fn postpone(&mut self, path: &[u8]) -> Result<(), SourceError> {
        self.next.add(path, Mark::default());
        self.remove_entry(path)
    }

    /// Returns an entry without content, and the extended attributes to send.
    fn describe(&self, about: Attributes, found: Found) -> (Entry, Option<ExtendedAttributes>) {
        let is_taken = self.source.reader.takes_extended_attributes;
        let lacks = if found.is_too_large || !is_taken && !found.copied.attributes.is_empty() {
            Some(Reason::Extended)
        } else {
            let has_rights = found.has_others || safe_mode(about.kind, about.mode) != about.mode;
            has_rights.then_some(Reason::Rights)
        };
        let origin = Origin {
            about,
            read_ns: self.pass.began_ns,
            was_running: self.agent.is_some(),
            had_ring: about.kind == Kind::File && self.tracking.mappings.has_ring,
        };
        let entry = Entry {
            size: if about.kind == Kind::File { about.size } else { 0 },
            details: mix(&found.copied.encode_to_vec(), 0),
            origin: Some(origin),
            lacks,
            ..Entry::default()
        };
        (entry, is_taken.then_some(found.copied))
    }

    /// Returns whether the copy has everything of `entry` except, perhaps, the content of a file.
    fn has_header(&self, path: &[u8], entry: &Entry) -> bool {
        let key = |entry: &Entry| {
            let about = entry.origin?.about;
            Some((about.kind, about.mode, about.modified_ns, entry.size, entry.details))
        };
        self.draft.files().get(path).is_some_and(|known| key(known) == key(entry))
    }

    fn set(&mut self, path: &Name, entry: Entry) {
        if entry.origin.is_some_and(|origin| !origin.is_current(&origin.about, origin.was_running))
        {
            // The times of this path would not show a further change.
            self.next.add(path.clone(), Mark::default());
        }
        self.hard_links.remove(path);
        self.draft.set(path, Some(entry));
    }
}

/// Returns a change without content.
fn header(path: &[u8], kind: change::Kind, about: &Attributes) -> Change {
    Change {
        path: path.to_vec(),
        kind: kind.into(),
        mode: about.mode,
        modified_ns: about.modified_ns,
        size: if kind == change::Kind::File { about.size } else { 0 },
        ..Change::default()
    }
}
