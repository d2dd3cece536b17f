//! Index of the files that a copy has.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use fleet_proto::home::KnownFiles;

use crate::{
    attributes::{Attributes, Kind},
    digests::of_entry,
    finding::Tracking,
    hashes::Hashes,
    left_out::{self, Reason},
    tree::below,
};

/// Files that changed less than this time before they were read are read again, in nanoseconds. A
/// later change in the same tick of the kernel's clock would not change the file's times.
const TICK_NS: i64 = 10_000_000;
/// The same for a file that was read while the agent ran, once the agent has stopped. A program
/// that changes a file by a memory mapping changes the file's times only with the first write after
/// the kernel has written the file to disk, which takes half a minute.
pub(crate) const MAPPED_NS: i64 = 600_000_000_000;
/// The same for a file that was read while the agent could have asynchronous writes in flight. The
/// kernel does not tell their end, so this is far longer than a disk lets a read overtake a write.
pub(crate) const IN_FLIGHT_NS: i64 = 60_000_000_000;
/// Maximum number of hashes in an index. They take 160 MB, and stand for at least 32 GiB of data.
/// Further files have no hashes, and travel whole when they change.
const HASHES_MAX: usize = 8 << 20;

/// Memory of one hash with the number of its block, in bytes.
const HASH_BYTES: u64 = 20;

/// A path below HOME. The tables of an index and of a round share it, because paths may be long.
pub(crate) type Name = Arc<[u8]>;

/// List of everything that a copy has, with the hashes of the files' blocks, and of the paths that
/// may have changed in HOME since.
///
/// The default is the index of an empty copy.
#[derive(Debug, Default)]
pub struct Index {
    pub(crate) files: Files,
    pub(crate) tracking: Tracking,
}

/// The files, directories and links of a copy.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// The entries are boxed, because the nodes of a tree are about half empty.
    entries: BTreeMap<Name, Box<Entry>>,
    /// The names of all regular files, by their inodes in HOME.
    names: BTreeSet<(u64, Name)>,
    /// The entries that lack something.
    incomplete: BTreeMap<Name, Reason>,
    /// Size of all files without holes, in bytes, and the number of all hashes.
    bytes: u64,
    hashes: usize,
    /// Length of all paths, in bytes.
    pub(crate) path_bytes: u64,
    /// Sum of the digests of all entries.
    pub(crate) digest: u64,
    /// Number of the latest walk through HOME or through a directory in it.
    walk: u32,
}

/// Content of a copy at a path.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    /// Size of a file, and the hashes of its blocks if they are known.
    pub(crate) size: u64,
    pub(crate) hashes: Option<Hashes>,
    /// Digest of a file's blocks, or of the target of a link.
    pub(crate) content: u64,
    /// Hash of the extended attributes, or of the target of a link.
    pub(crate) details: u64,
    /// The file in HOME that the copy was made from. Unknown if the copy's node has listed the
    /// entry.
    pub(crate) origin: Option<Origin>,
    /// True if another entry has the content of this file.
    pub(crate) is_further_name: bool,
    /// Reason why the copy lacks a part of the entry.
    pub(crate) lacks: Option<Reason>,
    /// Number of the last walk that has found the path in HOME.
    pub(crate) walk: u32,
    /// True while a draft can restore what the path had before, whatever replaces this entry.
    pub(crate) is_drafted: bool,
}

/// A file, directory or link in HOME at the time at which it was read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) about: Attributes,
    /// Time before which it was not read, in nanoseconds since 1970.
    pub(crate) read_ns: i64,
    /// True if the agent could change files at that time.
    pub(crate) was_running: bool,
    /// True if the agent could have asynchronous writes to this file in flight at that time.
    pub(crate) had_ring: bool,
}

impl Origin {
    /// Returns whether `about` describes the same file with the same content.
    pub(crate) fn is_current(&self, about: &Attributes, is_running: bool) -> bool {
        let key =
            |it: &Attributes| (it.kind, it.mode, it.inode, it.size, it.modified_ns, it.changed_ns);
        let margin = if self.was_running && !is_running {
            MAPPED_NS
        } else if self.had_ring {
            IN_FLIGHT_NS
        } else {
            TICK_NS
        };
        key(&self.about) == key(about) && about.changed_ns.saturating_add(margin) < self.read_ns
    }
}

impl Entry {
    /// Returns the attributes of the origin if it is of this kind.
    pub(crate) fn about(&self, kind: Kind) -> Option<&Attributes> {
        self.origin.as_ref().map(|origin| &origin.about).filter(|about| about.kind == kind)
    }

    fn bytes(&self) -> u64 {
        self.about(Kind::File).filter(|_| !self.is_further_name).map_or(0, |about| about.stored)
    }

    fn hash_count(&self) -> usize {
        self.hashes.as_ref().map_or(0, Hashes::len)
    }

    fn has_content_of(&self, other: &Self) -> bool {
        let content = |it: &Self| (it.size, it.content, it.is_further_name);
        content(self) == content(other) && self.hashes == other.hashes
    }
}

impl Index {
    /// Adds what the node with the copy has listed.
    pub fn add_known(&mut self, known: KnownFiles) {
        for file in known.files {
            let is_further_name = file.is_further_name;
            let hashes = Hashes::from_known(&file).filter(|_| !is_further_name);
            let content = hashes.as_ref().map_or(0, Hashes::digest);
            let entry =
                Entry { size: file.size, content, hashes, is_further_name, ..Entry::default() };
            self.files.replace(&file.path.into(), Some(Box::new(entry)));
        }
    }

    /// Returns whether the agent did not run during the last round, and the kernel has reported no
    /// change since. This reads no file.
    pub fn is_quiet(&self) -> bool {
        self.tracking.is_quiet()
    }

    /// Returns whether the kernel has reported a write since the last round. This reads no file.
    pub fn has_writes(&self) -> bool {
        self.tracking.has_writes()
    }

    /// Describes the paths in HOME that the copy lacks after the last round, ten at most.
    pub fn left_out(&self) -> Vec<String> {
        let whole = self.tracking.left_out.iter().map(|(path, why)| (path.as_slice(), *why));
        let in_part = self.files.incomplete.iter().map(|(path, why)| (&**path, *why));
        left_out::describe(whole.chain(in_part))
    }
}

impl Files {
    pub(crate) fn get(&self, path: &[u8]) -> Option<&Entry> {
        self.entries.get(path).map(Box::as_ref)
    }

    /// Returns the name that the index has for a path, or else a new name.
    pub(crate) fn name(&self, path: &[u8]) -> Name {
        self.entries.get_key_value(path).map_or_else(|| path.into(), |(name, _)| name.clone())
    }

    /// Returns the memory of all hashes, in bytes.
    pub(crate) fn hash_bytes(&self) -> u64 {
        self.hashes as u64 * HASH_BYTES
    }

    /// Returns the number of entries, with HOME itself.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the size of all files without holes, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the paths that were made from a regular file in HOME.
    pub(crate) fn names_of(&self, inode: u64) -> impl Iterator<Item = &Name> {
        let from = self.names.range((inode, Name::default())..);
        from.take_while(move |(other, _)| *other == inode).map(|(_, name)| name)
    }

    /// Returns the inodes of all regular files.
    pub(crate) fn inodes(&self) -> impl Iterator<Item = u64> {
        self.names.iter().map(|(inode, _)| *inode)
    }

    /// Returns all paths in a directory, at any depth and in order.
    pub(crate) fn below(&self, path: &[u8]) -> impl Iterator<Item = (&Name, &Entry)> {
        self.entries.range::<[u8], _>(below(path).bounds()).map(|(name, entry)| (name, &**entry))
    }

    /// Returns all paths after `path`, in order.
    pub(crate) fn after(&self, path: &[u8]) -> impl Iterator<Item = &Name> {
        self.entries.range::<[u8], _>((Bound::Excluded(path), Bound::Unbounded)).map(|it| it.0)
    }

    /// Sets or removes an entry, and returns the previous one.
    fn replace(&mut self, path: &Name, entry: Option<Box<Entry>>) -> Option<Box<Entry>> {
        let previous = self.entries.remove(path);
        if let Some(previous) = &previous {
            self.bytes -= previous.bytes();
            self.path_bytes -= path.len() as u64;
            self.digest = self.digest.wrapping_sub(of_entry(path, previous.size, previous.content));
            self.hashes -= previous.hash_count();
            self.incomplete.remove(path);
            if let Some(about) = previous.about(Kind::File) {
                self.names.remove(&(about.inode, path.clone()));
            }
        }
        if let Some(mut entry) = entry {
            if self.hashes + entry.hash_count() > HASHES_MAX {
                entry.hashes = None;
            }
            self.bytes += entry.bytes();
            self.path_bytes += path.len() as u64;
            self.digest = self.digest.wrapping_add(of_entry(path, entry.size, entry.content));
            self.hashes += entry.hash_count();
            self.incomplete.extend(entry.lacks.map(|reason| (path.clone(), reason)));
            self.names.extend(entry.about(Kind::File).map(|about| (about.inode, path.clone())));
            self.entries.insert(path.clone(), entry);
        }
        previous
    }
}

/// The way back from one change of an index.
enum Undo {
    Restore(Option<Box<Entry>>),
    /// Keeps only the content of the entry. The first round after a list changes each entry like
    /// this, and would otherwise hold the index twice.
    ForgetOrigin,
}

/// Changes of an index. They are undone when this value is dropped, unless they were committed.
pub(crate) struct Draft<'a> {
    files: &'a mut Files,
    /// Each changed path with the way back, in the order of the changes.
    previous: Vec<(Name, Undo)>,
    /// True while the way back may end at a savepoint. Otherwise a path needs only its first way
    /// back, so that further passes take no further memory.
    has_savepoint: bool,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(files: &'a mut Files) -> Self {
        Self { files, previous: Vec::new(), has_savepoint: false }
    }

    /// Returns the entries with all changes so far.
    pub(crate) fn files(&self) -> &Files {
        self.files
    }

    /// Keeps the changes.
    pub(crate) fn commit(&mut self) {
        for (path, _) in self.previous.drain(..) {
            if let Some(entry) = self.files.entries.get_mut(&path) {
                entry.is_drafted = false;
            }
        }
    }

    /// Returns a value with which the next [`Draft::undo_after`] returns to the present state.
    pub(crate) fn savepoint(&mut self) -> usize {
        self.has_savepoint = true;
        self.previous.len()
    }

    /// Undoes the changes since the latest savepoint; with 0, all changes.
    pub(crate) fn undo_after(&mut self, savepoint: usize) {
        self.has_savepoint = false;
        for (path, undo) in self.previous.drain(savepoint..).rev() {
            let previous: Option<Box<Entry>> = match undo {
                Undo::Restore(previous) => previous,
                Undo::ForgetOrigin => self.files.replace(&path, None).map(|entry| {
                    Box::new(Entry { origin: None, details: 0, lacks: None, ..*entry })
                }),
            };
            self.files.replace(&path, previous);
        }
    }

    /// Starts a walk through a directory.
    pub(crate) fn start_walk(&mut self) {
        self.files.walk = self.files.walk.wrapping_add(1);
    }

    /// Records that the walk has found `path`, and returns the entry.
    pub(crate) fn find(&mut self, path: &[u8]) -> Option<&Entry> {
        let entry = self.files.entries.get_mut(path)?;
        entry.walk = self.files.walk;
        Some(entry)
    }

    /// Returns all paths in a directory that the walk has not found, in order.
    pub(crate) fn missing(&self, directory: &[u8]) -> Vec<Name> {
        let missing = self.files.below(directory).filter(|(_, it)| it.walk != self.files.walk);
        missing.map(|(path, _)| path.clone()).collect()
    }

    /// Sets or removes an entry.
    pub(crate) fn set(&mut self, path: &Name, entry: Option<Entry>) {
        let previous: Option<Box<Entry>> = self.files.replace(path, entry.map(Box::new));
        let listed = previous.as_ref().filter(|it| it.origin.is_none());
        let is_confirmed: bool =
            listed.is_some_and(|it| self.files.get(path).is_some_and(|now| it.has_content_of(now)));
        if let Some(now) = self.files.entries.get_mut(path) {
            now.is_drafted = !is_confirmed;
        }
        if !self.has_savepoint && previous.as_ref().is_some_and(|it| it.is_drafted) {
            return;
        }
        let undo: Undo = if is_confirmed { Undo::ForgetOrigin } else { Undo::Restore(previous) };
        self.previous.push((path.clone(), undo));
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        self.undo_after(0);
    }
}
