//! Changes the files of a copy.

use std::{
    fs::File,
    io::{self, Seek, Write},
    os::unix::fs::{FileExt, MetadataExt},
};

use fleet_proto::home::{Block, Change, change};
use rustix::{
    fd::OwnedFd,
    fs::{
        AtFlags, FallocateFlags, Mode, OFlags, fallocate, fstat, ftruncate, ioctl_ficlone, linkat,
        mkdirat, renameat, statat, symlinkat, unlinkat,
    },
    io::Errno,
};

use crate::{
    StoreError,
    attributes::{self, Attributes, Kind},
    blocks::{next_data, to_usize},
    error::At,
    extended,
    room::{Admitted, Purpose, Room, on_disk},
    store::Work,
    tree::{PATH_BYTES_MAX, Tree, split},
    unsynced::{STEP_BYTES, Steps, Unsynced},
};

/// Name of a file that will replace one in the copy.
pub(crate) const SUCCESSOR: &str = "successor";
/// Size of the zeros that are written where a file system cannot make holes, in bytes.
const ZEROS: &[u8] = &[0; 64 << 10];

/// Returns whether a path names something below the directory at which it begins.
fn is_inside(path: &[u8]) -> bool {
    !path.split(|byte| *byte == b'/').any(|part| matches!(part, b"" | b"." | b".."))
}

/// Returns an error unless `change` can be applied to a copy.
pub(crate) fn check(change: &Change) -> Result<(), StoreError> {
    let invalid = |why| {
        let path = String::from_utf8_lossy(&change.path).into_owned();
        Err(StoreError::InvalidChange { path, why })
    };
    let is_root = change.path.is_empty();
    if !is_root && !is_inside(&change.path) {
        return invalid("the path must be relative and without \"..\"");
    }
    if change.extended.as_ref().is_some_and(|all| !extended::is_valid(all)) {
        return invalid("an extended attribute is too large, or its name lacks \"user.\"");
    }
    if change.path.len() > PATH_BYTES_MAX || change.path.contains(&0) {
        return invalid("the path is too long or has a zero byte");
    }
    match change.kind() {
        change::Kind::Directory => {}
        _ if is_root => return invalid("HOME must be a directory"),
        change::Kind::Unspecified => return invalid("the kind is unknown"),
        change::Kind::HardLink if !is_inside(&change.target) || change.target == change.path => {
            return invalid("the target of the hard link must be another path below HOME");
        }
        change::Kind::Link | change::Kind::HardLink => {
            let target = &change.target;
            if target.is_empty() || target.len() > PATH_BYTES_MAX || target.contains(&0) {
                return invalid("the target of the link is empty, too long or has a zero byte");
            }
        }
        change::Kind::Removed | change::Kind::File => {}
    }
    let end = |block: &Block| {
        let bytes = (block.data.len() as u64).checked_add(block.zeros)?;
        block.offset.checked_add(bytes).filter(|_| block.data.is_empty() || block.zeros == 0)
    };
    let is_in_file = |block| end(block).is_some_and(|end| end <= change.size);
    if i64::try_from(change.size).is_err() || !change.blocks.iter().all(is_in_file) {
        return invalid("a block lies outside the file");
    }
    Ok(())
}

/// Returns the size of the content that a change carries, in bytes.
pub(crate) fn data_bytes(change: &Change) -> u64 {
    change.blocks.iter().map(|block| block.data.len() as u64).sum()
}

/// Applies changes to a copy.
///
/// Applying the same changes again has the same result, also if they were applied only in part
/// before. So a crash does no harm.
pub(crate) struct Writer {
    tree: Tree,
    uid: u32,
    /// The file that was changed last.
    open: Option<(Vec<u8>, File)>,
    unsynced: Unsynced,
    steps: Steps,
    /// True if the caller has had all changes admitted together.
    is_admitted: bool,
}

impl Writer {
    /// Returns a writer of `tree`, which belongs to the agent with the Unix user id `uid`.
    pub(crate) fn new(tree: Tree, uid: u32) -> Self {
        let (unsynced, steps) = (Unsynced::default(), Steps::default());
        Self { tree, uid, open: None, unsynced, steps, is_admitted: false }
    }

    /// Returns a writer that asks for no room, because its changes must not end halfway.
    pub(crate) fn admitted(self) -> Self {
        Self { is_admitted: true, ..self }
    }

    /// Returns the purpose with which writes ask for room; none if they need not ask.
    fn purpose(&self, work: &Work) -> Option<Purpose> {
        (!self.is_admitted).then_some(work.store.purpose)
    }

    /// Applies a change that [`check`] has accepted.
    pub(crate) fn apply(&mut self, work: &mut Work, change: &Change) -> Result<(), StoreError> {
        let _room: Option<Admitted> = self
            .purpose(work)
            .filter(|_| change.kind() != change::Kind::Removed)
            .map(|it| Room::of(self.tree.root()).admit(it, on_disk(data_bytes(change), 1)))
            .transpose()?;
        let is_open = self.open.as_ref().is_some_and(|(path, _)| *path == change.path);
        if !is_open || change.kind() != change::Kind::File {
            self.close();
        }
        self.unsynced.add_directory(split(&change.path).0);
        let applied = match change.kind() {
            change::Kind::Directory => self.write_directory(work, change),
            change::Kind::File => self.write_file(work, change),
            change::Kind::Link => self.write_link(work, change),
            change::Kind::HardLink => self.write_hard_link(work, change),
            change::Kind::Removed | change::Kind::Unspecified => self.remove(work, &change.path),
        };
        Ok(applied.at_inner(&change.path)?)
    }

    /// Waits until all changes are on disk.
    pub(crate) fn sync(mut self) -> Result<(), StoreError> {
        self.close();
        Ok(self.unsynced.sync(&self.tree).at_inner(b"")?)
    }

    fn close(&mut self) {
        if let Some((_, file)) = self.open.take() {
            self.unsynced.add_file(file);
            self.steps.begin_file();
        }
    }

    fn remove(&mut self, work: &mut Work, path: &[u8]) -> io::Result<()> {
        let (parent, name) = split(path);
        match self.tree.directory(parent) {
            Ok(parent) => work.trash.remove(&parent, name),
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens a directory. If something else is there, a new directory replaces it.
    fn directory(&mut self, work: &mut Work, path: &[u8]) -> io::Result<OwnedFd> {
        match self.tree.directory(path) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
            opened => return Ok(opened?),
        }
        let (parent, name) = split(path);
        let parent = self.directory(work, parent)?;
        work.trash.remove(&parent, name)?;
        mkdirat(&parent, name, Mode::RWXU)?;
        let directory = self.tree.directory(path)?;
        attributes::set(&directory, self.uid, 0o700, 0)?;
        Ok(directory)
    }

    fn write_directory(&mut self, work: &mut Work, change: &Change) -> io::Result<()> {
        let directory = self.directory(work, &change.path)?;
        self.unsynced.add_directory(&change.path);
        change.extended.iter().try_for_each(|all| extended::write(&directory, all))?;
        attributes::set(&directory, self.uid, change.mode, change.modified_ns)
    }

    fn write_link(&mut self, work: &mut Work, change: &Change) -> io::Result<()> {
        let (parent, name) = split(&change.path);
        let parent = self.directory(work, parent)?;
        work.trash.remove(&parent, name)?;
        symlinkat(change.target.as_slice(), &parent, name)?;
        attributes::set_link(&parent, name, self.uid, change.modified_ns)
    }

    fn write_hard_link(&mut self, work: &mut Work, change: &Change) -> io::Result<()> {
        let (target_parent, target) = split(&change.target);
        let target_parent = self.tree.directory(target_parent)?;
        let (parent, name) = split(&change.path);
        let parent = self.directory(work, parent)?;
        work.trash.remove(&parent, name)?;
        match linkat(&target_parent, target, &parent, name, AtFlags::empty()) {
            // The points use up names, too. Failing would end all updates of the copy.
            Err(Errno::MLINK) => {
                let file = File::from(self.tree.open(&change.target, OFlags::RDONLY)?);
                let about = Attributes::new(&fstat(&file)?);
                let copy = replace_by_copy(&work.tree, &file, &parent, name, self.purpose(work))?;
                attributes::set(copy, self.uid, about.mode, about.modified_ns)
            }
            linked => Ok(linked?),
        }
    }

    fn write_file(&mut self, work: &mut Work, change: &Change) -> io::Result<()> {
        let file = match self.open.take() {
            Some((_, file)) => file,
            None => match self.open_file(work, change)? {
                Some(file) => file,
                None => return Ok(()),
            },
        };
        ftruncate(&file, change.size)?;
        for block in &change.blocks {
            if block.zeros > 0 {
                write_zeros(&file, block.offset, block.zeros)?;
            } else {
                file.write_all_at(&block.data, block.offset)?;
            }
        }
        self.steps.add(data_bytes(change), || file.sync_data())?;
        change.extended.iter().try_for_each(|all| extended::write(&file, all))?;
        attributes::set(&file, self.uid, change.mode, change.modified_ns)?;
        self.open = Some((change.path.clone(), file));
        Ok(())
    }

    /// Opens the file that `change` is about; none if it is right already.
    ///
    /// A file with several names is replaced by a copy of it, because points share it. The other
    /// names that the file has in the copy follow as hard links.
    fn open_file(&mut self, work: &mut Work, change: &Change) -> io::Result<Option<File>> {
        let (parent, name) = split(&change.path);
        let parent = self.directory(work, parent)?;
        let about = match statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Some(Attributes::new(&stat)).filter(|about| about.kind == Kind::File),
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
        let Some(about) = about else {
            work.trash.remove(&parent, name)?;
            return Ok(Some(self.tree.open(&change.path, CREATE)?.into()));
        };
        let mode = attributes::safe_mode(Kind::File, change.mode);
        let is_right = (about.uid, about.mode, about.size, about.modified_ns)
            == (self.uid, mode, change.size, change.modified_ns);
        if change.blocks.is_empty() && is_right {
            let present = extended::read(self.tree.open(&change.path, OFlags::RDONLY)?)?.copied;
            if change.extended.as_ref().is_none_or(|wanted| *wanted == present) {
                return Ok(None);
            }
        }
        let file = File::from(self.tree.open(&change.path, OFlags::RDWR)?);
        if about.links < 2 {
            return Ok(Some(file));
        }
        replace_by_copy(&work.tree, &file, &parent, name, self.purpose(work)).map(Some)
    }
}

/// Flags for a new file.
const CREATE: OFlags = OFlags::RDWR.union(OFlags::CREATE).union(OFlags::EXCL);

/// Creates an empty file directly in `tree`, in place of a file that a crash may have left there.
pub(crate) fn create_anew(tree: &Tree, name: &[u8]) -> io::Result<File> {
    match unlinkat(tree.root(), name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(tree.open(name, CREATE)?.into()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces `name` in the directory `parent` by a copy of `file`, and returns the copy.
pub(crate) fn replace_by_copy(
    store: &Tree,
    file: &File,
    parent: &OwnedFd,
    name: &[u8],
    purpose: Option<Purpose>,
) -> io::Result<File> {
    let copy = create_anew(store, SUCCESSOR.as_bytes())?;
    copy_content(file, &copy, purpose)?;
    // Otherwise a power cut could leave an empty file under the name.
    copy.sync_all()?;
    renameat(store.root(), SUCCESSOR, parent, name)?;
    Ok(copy)
}

/// Copies the content and the extended attributes of a file. Shares the content where the file
/// system can do so, and keeps holes. Asks for room if there is a `purpose`.
pub(crate) fn copy_content(
    mut from: &File,
    mut to: &File,
    purpose: Option<Purpose>,
) -> io::Result<()> {
    extended::copy(from, to)?;
    if ioctl_ficlone(to, from).is_ok() {
        return Ok(());
    }
    let about: std::fs::Metadata = from.metadata()?;
    let size: u64 = about.len();
    let bytes: u64 = on_disk(size.min(about.blocks() * 512), 1);
    let _room: Option<Admitted> = purpose.map(|it| Room::of(to).admit(it, bytes)).transpose()?;
    let (mut offset, mut steps) = (0, Steps::default());
    while offset < size {
        let data = next_data(from, offset, size)?;
        if data.is_empty() {
            break;
        }
        from.seek(io::SeekFrom::Start(data.start))?;
        to.seek(io::SeekFrom::Start(data.start))?;
        for start in data.clone().step_by(to_usize(STEP_BYTES)) {
            let bytes: u64 = STEP_BYTES.min(data.end - start);
            io::copy(&mut io::Read::take(from, bytes), &mut to)?;
            steps.add(bytes, || to.sync_data())?;
        }
        offset = data.end;
    }
    ftruncate(to, size)?;
    Ok(())
}

/// Sets a part of a file to zero, by a hole where the file system can make one.
fn write_zeros(mut file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match fallocate(file, hole, offset, bytes) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            file.seek(io::SeekFrom::Start(offset))?;
            let mut left = bytes;
            while left > 0 {
                let part = ZEROS.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                file.write_all(&ZEROS[..part])?;
                left -= part as u64;
            }
            Ok(())
        }
        done => Ok(done?),
    }
}
