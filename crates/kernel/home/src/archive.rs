//! HOMEs as tar archives.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ffi::OsStr,
    fs::File,
    io::{self, Read, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use fleet_proto::home::{Block, Change, change};
use rustix::{
    fs::{OFlags, fstat},
    io::Errno,
};
use tar::{Archive, Builder, Entry, EntryType, Header};

use crate::{
    Source, SourceError, StoreError,
    attributes::{self, Attributes, Kind},
    blocks::READ_BYTES,
    error::At,
    memory::Claim,
    source::Limits,
    store::Work,
    tree::{Tree, is_gone, split},
    writer::{self, Writer, replace_by_copy},
};

/// First bytes of compressed files: gzip, bzip2, xz and zstd.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"];

impl Source<'_> {
    /// Writes HOME to `to` as a tar archive, and returns the number of files, directories and
    /// links.
    pub fn export(&self, to: &mut dyn Write) -> Result<u64, SourceError> {
        let tree = Tree::new(self.home).at(self.home)?;
        let (mut entries, mut path_bytes) = (Vec::new(), 0);
        let mut claim: Option<Claim> = self.memory.map(|(memory, fleet)| Claim::new(memory, fleet));
        tree.walk::<SourceError>(self.skip, &mut |path, about| {
            if self.is_copied(about) {
                entries.push((path.to_vec(), *about));
                path_bytes += path.len();
                self.limits.check_entries(entries.len() as u64 - 1)?;
                let bytes: usize = path_bytes + size_of_val(entries.as_slice());
                if claim.as_mut().is_some_and(|it| !it.resize(bytes)) {
                    return Err(SourceError::ShareUsedUp);
                }
            }
            Ok(())
        })?;
        // The content of a directory follows it at once, otherwise `tar` sets wrong times.
        entries.sort_by(|(a, _), (b, _)| a.split(is_slash).cmp(b.split(is_slash)));
        let mut archive = Builder::new(to);
        for (path, about) in &entries {
            let content = match Content::open(self, &tree, path, about) {
                // The agent has removed the file since the walk.
                Err(error) if is_gone(error) => continue,
                content => content.at_inner(path)?,
            };
            content.write(path, about, &mut archive).map_err(SourceError::Send)?;
        }
        archive.finish().map_err(SourceError::Send)?;
        Ok(entries.len() as u64 - 1)
    }
}

fn is_slash(byte: &u8) -> bool {
    *byte == b'/'
}

/// Content of an entry in an archive.
enum Content {
    Directory,
    /// Target of a symbolic link.
    Link(Vec<u8>),
    /// A file and its size.
    File(File, u64),
}

impl Content {
    fn open(
        source: &Source<'_>,
        tree: &Tree,
        path: &[u8],
        about: &Attributes,
    ) -> Result<Self, Errno> {
        match about.kind {
            Kind::Directory => Ok(Self::Directory),
            Kind::Link => Ok(Self::Link(tree.target(path)?)),
            Kind::File | Kind::Other => {
                let file = tree.open(path, OFlags::RDONLY)?;
                let about = Attributes::new(&fstat(&file)?);
                // Another file may have taken the place.
                let is_copied = about.kind == Kind::File && source.is_copied(&about);
                if is_copied { Ok(Self::File(file.into(), about.size)) } else { Err(Errno::NOENT) }
            }
        }
    }

    fn write(
        self,
        path: &[u8],
        about: &Attributes,
        archive: &mut Builder<&mut dyn Write>,
    ) -> io::Result<()> {
        // The library refuses a long name unless the name begins with UTF-8.
        let start: &Path = Path::new(if str::from_utf8(path).is_ok() { "" } else { "." });
        let name: &Path = &start.join(OsStr::from_bytes(path));
        let mut header = Header::new_gnu();
        header.set_mode(about.mode);
        header.set_uid(about.uid.into());
        header.set_gid(about.uid.into());
        header.set_mtime(u64::try_from(about.modified_ns / 1_000_000_000).unwrap_or(0));
        header.set_size(0);
        match self {
            Self::Directory => {
                header.set_entry_type(EntryType::Directory);
                let name = if path.is_empty() { Path::new(".") } else { name };
                archive.append_data(&mut header, name.join(""), io::empty())
            }
            Self::Link(target) => {
                header.set_entry_type(EntryType::Symlink);
                if header.set_link_name_literal(&target).is_err() {
                    // `append_link` would shorten a target with `//` or `/./`.
                    let mut long: Header = header.clone();
                    long.set_entry_type(EntryType::GNULongLink);
                    long.set_size(target.len() as u64 + 1);
                    archive.append_data(&mut long, "@LongLink", target.chain(&b"\0"[..]))?;
                }
                archive.append_data(&mut header, name, io::empty())
            }
            Self::File(file, size) => {
                header.set_entry_type(EntryType::Regular);
                header.set_size(size);
                // The file may shrink while it is read.
                archive.append_data(&mut header, name, file.chain(io::repeat(0)).take(size))
            }
        }
    }
}

fn invalid(why: impl ToString) -> StoreError {
    StoreError::InvalidArchive { why: why.to_string() }
}

/// Writes the content of an archive into the empty directory `to`, and returns the number of
/// entries.
pub(crate) fn import(
    work: &mut Work,
    to: &Path,
    archive: &mut dyn Read,
    bytes_max: u64,
    uid: u32,
) -> Result<u64, StoreError> {
    let mut start = Vec::new();
    (&mut *archive).take(6).read_to_end(&mut start).map_err(invalid)?;
    if COMPRESSED.iter().any(|magic| start.starts_with(magic)) {
        return Err(invalid("it is compressed; decompress it first"));
    }
    let progress = Progress::default();
    let bytes = start.as_slice().chain(archive);
    let mut archive = Archive::new(Watched { bytes, progress: &progress });
    let open = || Tree::new(to).at(to);
    let mut import = Import {
        work,
        tree: open()?,
        writer: Writer::new(open()?, uid),
        uid,
        directories: BTreeMap::new(),
        bytes_left: bytes_max,
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    import.add_directory(Vec::new(), now.as_secs())?;
    let mut entries = 0;
    progress.bytes_left.set(HEADERS_BYTES_MAX);
    for entry in archive.entries().map_err(invalid)? {
        let mut entry = entry.map_err(|error| invalid(format!("it is no tar archive: {error}")))?;
        if !matches!(entry.header().entry_type(), EntryType::XGlobalHeader | EntryType::XHeader) {
            progress.bytes_left.set(entry.size());
        }
        entries += u64::from(import.add(&mut entry)?);
        io::copy(&mut entry, &mut io::sink()).map_err(invalid)?;
        // The holes of a sparse file must not add to the room for the next headers.
        progress.bytes_left.set(HEADERS_BYTES_MAX);
        let max = Limits::default().entries;
        if entries > max {
            return Err(invalid(format!("it has more than {max} files and directories")));
        }
    }
    if entries == 0 {
        return Err(invalid("it has no files"));
    }
    if progress.has_ended.get() {
        return Err(invalid(format!(
            "it ends after {entries} files without its end mark, so it was cut short; make the \
             archive again, and check that tar succeeds"
        )));
    }
    import.finish()?;
    Ok(entries)
}

/// Most bytes between the contents of two files. The library `tar` keeps long names and extended
/// headers in memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;

/// The position of an import in its input.
#[derive(Default)]
struct Progress {
    /// Bytes that may be read before the next entry begins.
    bytes_left: Cell<u64>,
    /// Set once the input has ended. `tar` stops at the end mark of a whole archive, and takes the
    /// end of the input for such a mark.
    has_ended: Cell<bool>,
}

/// Reads an archive, and notes the [`Progress`].
struct Watched<'a, R> {
    bytes: R,
    progress: &'a Progress,
}

impl<R: Read> Read for Watched<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.bytes.read(buffer)?;
        if length == 0 && !buffer.is_empty() {
            self.progress.has_ended.set(true);
        }
        let left = self.progress.bytes_left.get().checked_sub(length as u64);
        let too_long = || io::Error::other("the name or the header of a file has more than 1 MiB");
        self.progress.bytes_left.set(left.ok_or_else(too_long)?);
        Ok(length)
    }
}

/// State of an import.
struct Import<'a> {
    work: &'a mut Work,
    tree: Tree,
    writer: Writer,
    uid: u32,
    /// The mode and the time in nanoseconds of each directory, because new files change the time.
    directories: BTreeMap<Vec<u8>, (u32, i64)>,
    /// Number of bytes that further files may have.
    bytes_left: u64,
}

impl Import<'_> {
    /// Writes an entry. Returns false for an entry that is not written.
    fn add(&mut self, entry: &mut Entry<'_, impl Read>) -> Result<bool, StoreError> {
        let path = clean(&entry.path_bytes())?;
        let shown = String::from_utf8_lossy(&path).into_owned();
        let extensions = entry.pax_extensions().map_err(invalid)?.into_iter().flatten().flatten();
        if extensions.into_iter().any(|extension| extension.key_bytes().starts_with(b"GNU.sparse"))
        {
            return Err(invalid(format!(
                "{shown:?} is a sparse file in the format \"pax\"; use `tar --format=gnu`"
            )));
        }
        let header = entry.header();
        let mode = header.mode().map_err(invalid)?;
        let seconds = header.mtime().map_err(invalid)?;
        let modified_ns = i64::try_from(seconds).unwrap_or(0).saturating_mul(1_000_000_000);
        let change = Change { path, mode, modified_ns, ..Change::default() };
        let parent = self.tree.directory(split(&change.path).0);
        if matches!(parent, Err(Errno::LOOP | Errno::NOTDIR)) {
            return Err(invalid(format!("{shown:?} would be written through a link or file")));
        }
        match header.entry_type() {
            EntryType::Directory if change.path.is_empty() => {
                self.add_directory(Vec::new(), seconds)?;
                return Ok(false);
            }
            EntryType::XGlobalHeader | EntryType::Fifo => return Ok(false),
            EntryType::Directory => {
                let change = Change { kind: change::Kind::Directory.into(), ..change };
                self.apply(&change)?;
                self.directories.insert(change.path, (change.mode, modified_ns));
            }
            EntryType::Symlink => {
                let target = entry.link_name_bytes().unwrap_or_default().into_owned();
                self.apply(&Change { kind: change::Kind::Link.into(), target, ..change })?;
            }
            EntryType::Link => {
                let target = clean(&entry.link_name_bytes().unwrap_or_default())?;
                self.copy_file(&target, &change)?;
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.write_file(entry, change)?;
            }
            other => return Err(invalid(format!("{shown:?} is of the kind {other:?}"))),
        }
        Ok(true)
    }

    fn apply(&mut self, change: &Change) -> Result<(), StoreError> {
        writer::check(change)?;
        self.writer.apply(self.work, change)
    }

    fn add_directory(&mut self, path: Vec<u8>, modified: u64) -> Result<(), StoreError> {
        let modified_ns = i64::try_from(modified).unwrap_or(0).saturating_mul(1_000_000_000);
        let kind = change::Kind::Directory.into();
        let change = Change { path, kind, mode: 0o700, modified_ns, ..Change::default() };
        self.apply(&change)?;
        self.directories.insert(change.path, (change.mode, modified_ns));
        Ok(())
    }

    fn spend(&mut self, bytes: u64) -> Result<(), StoreError> {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.ok_or_else(|| invalid("its files are larger than HOME may be"))?;
        Ok(())
    }

    fn write_file(
        &mut self,
        content: &mut Entry<'_, impl Read>,
        file: Change,
    ) -> Result<(), StoreError> {
        let size = content.size();
        self.spend(size)?;
        let mut change = Change { kind: change::Kind::File.into(), size, ..file };
        // The file does not exist yet, or an earlier entry of the same name has written it.
        change.blocks = vec![Block { offset: 0, data: Vec::new(), zeros: size }];
        let mut offset = 0;
        loop {
            self.apply(&change)?;
            if offset == size {
                return Ok(());
            }
            let mut data = Vec::new();
            content.take(READ_BYTES).read_to_end(&mut data).map_err(invalid)?;
            if data.is_empty() {
                return Err(invalid("it ends too early"));
            }
            let end = offset + data.len() as u64;
            let is_zero = data.iter().all(|byte| *byte == 0);
            let block = Block { offset, data, zeros: 0 };
            change.blocks = if is_zero { Vec::new() } else { vec![block] };
            offset = end;
        }
    }

    /// Writes a file with the content of an earlier one, for which the archive has another name.
    fn copy_file(&mut self, from: &[u8], to: &Change) -> Result<(), StoreError> {
        let shown = String::from_utf8_lossy(from);
        let missing =
            |_| invalid(format!("it has a hard link to {shown:?}, but no such file before"));
        let file = File::from(self.tree.open(from, OFlags::RDONLY).map_err(missing)?);
        let about = file.metadata().at_inner(from)?;
        if !about.is_file() {
            return Err(invalid(format!("it has a hard link to {shown:?}, which is not a file")));
        }
        self.spend(about.len())?;
        // For this placeholder, the writer checks the path, creates parents and closes its file.
        self.apply(&Change { kind: change::Kind::Link.into(), target: b".".into(), ..to.clone() })?;
        let (parent, name) = split(&to.path);
        let copy = || {
            let parent = self.tree.directory(parent)?;
            let copy = replace_by_copy(
                &self.work.tree,
                &file,
                &parent,
                name,
                Some(self.work.store.purpose),
            )?;
            attributes::set(copy, self.uid, to.mode, to.modified_ns)
        };
        Ok(copy().at_inner(&to.path)?)
    }

    fn finish(mut self) -> Result<(), StoreError> {
        for (path, (mode, modified_ns)) in std::mem::take(&mut self.directories) {
            // A later entry may have replaced the directory.
            if !self.tree.directory(&path).is_err_and(is_gone) {
                let kind: i32 = change::Kind::Directory.into();
                self.apply(&Change { path, kind, mode, modified_ns, ..Change::default() })?;
            }
        }
        self.writer.sync()
    }
}

/// Returns a path below HOME without "./" and the final slash.
fn clean(path: &[u8]) -> Result<Vec<u8>, StoreError> {
    let is_outside =
        path.starts_with(b"/") || path.split(|byte| *byte == b'/').any(|part| part == b"..");
    if is_outside {
        let path = String::from_utf8_lossy(path);
        return Err(invalid(format!("{path:?} leads out of HOME")));
    }
    let parts = path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
    Ok(parts.collect::<Vec<_>>().join(&b'/'))
}
