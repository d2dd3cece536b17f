//! Shares files between copies, points and HOMEs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, Mode, OFlags, linkat, mkdirat, renameat, symlinkat, unlinkat};

use super::work::{NEW, Work};
use crate::{
    Skip, StoreError,
    attributes::{self, Attributes, Kind},
    error::At,
    extended,
    room::{Purpose, Room, SMALL_BYTES, on_disk},
    tree::{Tree, split},
    unsynced::Unsynced,
    writer::{SUCCESSOR, copy_content, create_anew},
};

/// A file with several names, and those of them that lie in one tree.
struct Linked {
    about: Attributes,
    names: Vec<Vec<u8>>,
}

impl Work {
    /// Makes a directory with the same files as `from`, without those in `skip`. The files are
    /// shared: who changes one must replace it. Returns the path of the directory, which a crash
    /// deletes.
    pub(crate) fn link(&mut self, from: &Path, skip: &Skip) -> Result<PathBuf, StoreError> {
        let new = self.path(NEW);
        self.discard(&new)?;
        fs::create_dir(&new).at(&new)?;
        let (source, target) = (Tree::new(from), Tree::new(&new));
        let source = source.at(from)?;
        let target = target.at(&new)?;
        let mut directories = Vec::new();
        // The parent of the last path, in both trees.
        let mut parents: Option<(Vec<u8>, OwnedFd, OwnedFd)> = None;
        let mut unadmitted: u64 = 0;
        source.walk::<StoreError>(skip, &mut |path, about| {
            // A file needs only a further name, and everything else an inode of its own.
            unadmitted += on_disk(path.len() as u64, (about.kind != Kind::File).into());
            if unadmitted > SMALL_BYTES {
                let bytes: u64 = std::mem::take(&mut unadmitted);
                drop(Room::of(target.root()).admit(self.store.purpose, bytes)?);
            }
            if path.is_empty() {
                directories.push((Vec::new(), *about));
                return Ok(());
            }
            let (parent, name) = split(path);
            if parents.as_ref().is_none_or(|(last, ..)| last != parent) {
                let from = source.directory(parent).at_inner(path)?;
                let to = target.directory(parent).at_inner(path)?;
                parents = Some((parent.to_vec(), from, to));
            }
            let Some((_, from, to)) = &parents else { return Ok(()) };
            let mut link = || match about.kind {
                Kind::Directory => {
                    directories.push((path.to_vec(), *about));
                    Ok(mkdirat(to, name, Mode::RWXU)?)
                }
                Kind::File => Ok(linkat(from, name, to, name, AtFlags::empty())?),
                Kind::Link => {
                    symlinkat(source.target(path)?, to, name)?;
                    attributes::set_link(to, name, about.uid, about.modified_ns)
                }
                Kind::Other => Ok(()),
            };
            Ok(link().at_inner(path)?)
        })?;
        let mut unsynced = Unsynced::default();
        for (path, about) in directories {
            unsynced.add_directory(&path);
            let directory = target.directory(&path).at_inner(&path)?;
            // A directory on which a file system is mounted cannot be opened.
            if let Ok(original) = source.directory(&path) {
                extended::copy(original, &directory).at_inner(&path)?;
            }
            attributes::set(directory, about.uid, about.mode, about.modified_ns).at_inner(&path)?;
        }
        unsynced.sync(&target).at(&new)?;
        Ok(new)
    }

    /// Gives all files in `directory` to `owner`, and replaces each file that has a name outside
    /// `directory` by a copy, because the agent will change files in place. Returns when all of
    /// that is on disk.
    pub(super) fn give(&mut self, directory: &Path, owner: u32) -> Result<(), StoreError> {
        let tree = Tree::new(directory).at(directory)?;
        let (mut directories, mut foreign) = (BTreeMap::new(), Vec::new());
        let mut linked: BTreeMap<u64, Linked> = BTreeMap::new();
        tree.walk::<StoreError>(&Skip::default(), &mut |path, about| {
            if about.kind == Kind::Directory {
                directories.insert(path.to_vec(), *about);
            }
            if about.kind == Kind::File && about.links > 1 {
                let new = || Linked { about: *about, names: Vec::new() };
                linked.entry(about.inode).or_insert_with(new).names.push(path.to_vec());
            } else if about.uid != owner {
                foreign.push((path.to_vec(), *about));
            }
            Ok(())
        })?;
        let is_shared =
            |it: &Linked| it.about.links as usize > it.names.len() || it.about.uid != owner;
        let shared: Vec<Linked> = linked.into_values().filter(is_shared).collect();
        // The next operation deletes the unfinished copies if they cannot be deleted now.
        self.unshare(&tree, &shared, owner).inspect_err(|_| drop(self.trash.empty()))?;
        // A new file changes the time of its directory.
        let names = shared.iter().flat_map(|file| &file.names);
        let parents: BTreeSet<&[u8]> = names.map(|path| split(path).0).collect();
        let parents = parents.into_iter().filter_map(|path| directories.get_key_value(path));
        let mut unsynced = Unsynced::default();
        for (path, about) in foreign.iter().map(|(path, about)| (path, about)).chain(parents) {
            set_owner(&tree, path, about, owner, &mut unsynced).at_inner(path)?;
        }
        Ok(unsynced.sync(&tree).at(directory)?)
    }

    /// Replaces files by copies of them.
    ///
    /// Each copy must be on disk before it gets its name. All copies wait in the trash until then,
    /// because syncing many files one by one would take minutes.
    fn unshare(&mut self, tree: &Tree, files: &[Linked], owner: u32) -> Result<(), StoreError> {
        let waiting = self.trash.tree().at(&self.path("trash"))?;
        let purpose: Option<Purpose> = Some(self.store.purpose);
        let name_of = |index: usize| format!("successor-{index}").into_bytes();
        let mut unsynced = Unsynced::default();
        for (index, Linked { about, names }) in files.iter().enumerate() {
            let Some(path) = names.first() else { continue };
            let copy = || -> io::Result<File> {
                let file = File::from(tree.open(path, OFlags::RDONLY)?);
                let copy = create_anew(waiting, &name_of(index))?;
                copy_content(&file, &copy, purpose)?;
                attributes::set(&copy, owner, about.mode, about.modified_ns)?;
                Ok(copy)
            };
            unsynced.add_file(copy().at_inner(path)?);
        }
        unsynced.sync(waiting).at(&self.path("trash"))?;
        for (index, file) in files.iter().enumerate() {
            let copy = name_of(index);
            for path in &file.names {
                let (parent, name) = split(path);
                let rename = || {
                    linkat(
                        waiting.root(),
                        &copy[..],
                        self.tree.root(),
                        SUCCESSOR,
                        AtFlags::empty(),
                    )?;
                    renameat(self.tree.root(), SUCCESSOR, tree.directory(parent)?, name)
                };
                rename().at_inner(path)?;
            }
            unlinkat(waiting.root(), &copy[..], AtFlags::empty()).at_inner(&copy)?;
        }
        Ok(())
    }
}

/// Gives a file, directory or link to `owner`, with the permissions and the time in `about`.
fn set_owner(
    tree: &Tree,
    path: &[u8],
    about: &Attributes,
    owner: u32,
    unsynced: &mut Unsynced,
) -> io::Result<()> {
    let (parent, name) = split(path);
    match about.kind {
        Kind::Directory => {
            unsynced.add_directory(path);
            attributes::set(tree.directory(path)?, owner, about.mode, about.modified_ns)
        }
        Kind::File => {
            let file = File::from(tree.open(path, OFlags::RDONLY)?);
            attributes::set(&file, owner, about.mode, about.modified_ns)?;
            unsynced.add_file(file);
            Ok(())
        }
        Kind::Link => {
            unsynced.add_directory(parent);
            attributes::set_link(tree.directory(parent)?, name, owner, about.modified_ns)
        }
        Kind::Other => Ok(()),
    }
}
