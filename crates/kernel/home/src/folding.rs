//! Rewrites the parts of a HOME that restic would store but not restore, and undoes the rewriting.
//!
//! # Problem
//! Restic opens files by absolute paths, which are longer than the agent's paths. It damages link
//! targets and names of extended attributes that are not UTF-8. It also reads and writes holes as
//! zeros, so that one sparse file can take hours and fill a disk.
//!
//! # Format
//! Each such *part* gets a number N from 0, and moves into the directory [`FOLDED`] at the top of
//! the HOME. A HOME without such parts has no such directory. The file `N.path` has the part's path
//! in the HOME, and exactly one of these has the part:
//!
//! - `N`: a deep directory, or whatever the agent itself has named like [`FOLDED`].
//! - `N.link`: the target of a symbolic link.
//! - `N.packed`: the size of a file, and then offset, length and bytes of each range of data.
//!   Numbers have 8 bytes, the lowest first.
//! - `N.same`: the path of an earlier part, of which this part is a hard link.
//! - `N.kept`: nothing, because the directory has stayed in its place.
//!
//! `N.attributes` has the extended attributes of the part, if it is `packed` or `kept`. The empty
//! file `N.about` has the owner, mode and time of a `link` or `packed` part. A file with content
//! must not carry the old time, because restic could take that file for unchanged.
//!
//! Release 0.3.0 stored HOMEs as they were, so an agent may have written the directory. All paths
//! are therefore opened through a [`Tree`].

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    ops::Range,
    os::fd::OwnedFd,
    path::Path,
};

use fleet_proto::home::ExtendedAttributes;
use prost::Message;
use rustix::{
    fs::{AtFlags, Mode, OFlags, fstat, linkat, mkdirat, renameat, statat, symlinkat, unlinkat},
    io::Errno,
};

use crate::{
    Skip, StoreError,
    attributes::{self, Attributes, Kind},
    blocks::next_data,
    error::At,
    extended,
    room::{self, Admitted},
    tree::{Tree, split},
};

/// Name of the directory with the parts. The number is that of the format.
const FOLDED: &[u8] = b".fleet-cluster-folded-1";
/// Longest path of a directory within the HOME or within a part, in bytes.
const DIRECTORY_BYTES_MAX: usize = 1_024;
/// Least size of the holes of a file that is packed, in bytes.
const HOLES_BYTES_MIN: u64 = 16 << 20;
/// Most bytes to read of a path, a target or the attributes of a part.
const NOTE_BYTES_MAX: u64 = 16 << 10;
/// Most files that one part needs.
const FILES_OF_PART: u64 = 4;

/// The way in which a part is stored.
enum Form {
    Moved,
    Link,
    Packed,
    /// A further name of the packed file with this path.
    Same(Vec<u8>),
    Kept,
}

struct Part {
    path: Vec<u8>,
    about: Attributes,
    form: Form,
}

/// The parts of a HOME, each directory before its content.
#[derive(Default)]
struct Plan {
    parts: Vec<Part>,
    /// The first path of each packed file, by inode.
    packed: BTreeMap<u64, Vec<u8>>,
    /// Size of the data in packed files, in bytes.
    packed_bytes: u64,
    /// Size of all other files by inode, in bytes.
    sizes: BTreeMap<u64, u64>,
    entries: u64,
}

fn has_odd_attributes(file: &File) -> io::Result<bool> {
    let all: ExtendedAttributes = extended::read(file)?.copied;
    Ok(all.attributes.iter().any(|it| str::from_utf8(&it.name).is_err()))
}

/// Passes each range of a file that is no hole to `visit`, and returns their size in bytes.
fn visit_data(
    file: &File,
    size: u64,
    mut visit: impl FnMut(Range<u64>) -> io::Result<()>,
) -> io::Result<u64> {
    let mut offset: u64 = 0;
    let mut bytes: u64 = 0;
    while offset < size {
        let data: Range<u64> = next_data(file, offset, size)?;
        if data.is_empty() {
            break;
        }
        offset = data.end;
        bytes += data.end - data.start;
        visit(data)?;
    }
    Ok(bytes)
}

impl Plan {
    fn form_of_file(
        &mut self,
        file: &File,
        path: &[u8],
        about: &Attributes,
    ) -> io::Result<Option<Form>> {
        if let Some(first) = self.packed.get(&about.inode) {
            return Ok(Some(Form::Same(first.clone())));
        }
        let data: u64 = match about.size < HOLES_BYTES_MIN {
            true => about.size,
            false => visit_data(file, about.size, |_| Ok(()))?,
        };
        // Each backup copies the data of a packed file, which pays only if holes prevail.
        if about.size - data < HOLES_BYTES_MIN.max(data) && !has_odd_attributes(file)? {
            self.sizes.insert(about.inode, about.size);
            return Ok(None);
        }
        self.packed.insert(about.inode, path.to_vec());
        self.packed_bytes += data;
        Ok(Some(Form::Packed))
    }

    fn add(&mut self, tree: &Tree, path: &[u8], about: &Attributes) -> io::Result<()> {
        let open = || tree.open(path, OFlags::RDONLY).map(File::from);
        let form: Option<Form> = match about.kind {
            Kind::File => self.form_of_file(&open()?, path, about)?,
            Kind::Link => str::from_utf8(&tree.target(path)?).is_err().then_some(Form::Link),
            Kind::Directory => has_odd_attributes(&open()?)?.then_some(Form::Kept),
            Kind::Other => None,
        };
        let level = |path: &[u8]| path.len() / DIRECTORY_BYTES_MAX;
        let is_deep: bool = about.kind == Kind::Directory && level(path) > level(split(path).0);
        let is_in_the_way: bool = path == FOLDED && matches!(form, None | Some(Form::Kept));
        let moved: Option<Form> = (is_deep || is_in_the_way).then_some(Form::Moved);
        let part = |form: Form| Part { path: path.to_vec(), about: *about, form };
        self.parts.extend(moved.into_iter().chain(form).map(part));
        self.entries += 1;
        Ok(())
    }
}

/// Changes the entries of a directory, and retains the directory's time.
fn keeping_time(directory: &OwnedFd, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let about: Attributes = Attributes::new(&fstat(directory)?);
    change()?;
    attributes::set(directory, about.uid, about.mode, about.modified_ns)
}

fn create(tree: &Tree, path: &[u8]) -> io::Result<File> {
    Ok(tree.open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?.into())
}

fn pack(file: &File, size: u64, mut to: &File) -> io::Result<()> {
    let mut from: &File = file;
    to.write_all(&size.to_le_bytes())?;
    let copy = |data: Range<u64>| {
        let length: u64 = data.end - data.start;
        to.write_all([data.start, length].map(u64::to_le_bytes).as_flattened())?;
        from.seek(SeekFrom::Start(data.start))?;
        io::copy(&mut from.take(length), &mut to).map(drop)
    };
    visit_data(file, size, copy).map(drop)
}

fn read_number(mut file: &File) -> io::Result<u64> {
    let mut bytes: [u8; 8] = [0; 8];
    file.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn unpack(mut from: &File, mut to: &File) -> io::Result<()> {
    let end: u64 = from.metadata()?.len();
    to.set_len(read_number(from)?)?;
    while from.stream_position()? < end {
        to.seek(SeekFrom::Start(read_number(from)?))?;
        let length: u64 = read_number(from)?;
        if io::copy(&mut from.take(length), &mut to)? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

/// The files of one part.
struct Slot<'a> {
    home: &'a Tree,
    parts: &'a Tree,
    number: usize,
}

impl Slot<'_> {
    fn name(&self, ending: &str) -> Vec<u8> {
        format!("{}{ending}", self.number).into_bytes()
    }

    fn write(&self, ending: &str, content: &[u8]) -> io::Result<File> {
        let mut file: File = create(self.parts, &self.name(ending))?;
        file.write_all(content)?;
        Ok(file)
    }

    /// Opens a file of the part and deletes its name. Returns none if there is no such file.
    fn take(&self, ending: &str) -> io::Result<Option<File>> {
        let file: OwnedFd = match self.parts.open(&self.name(ending), OFlags::RDONLY) {
            Err(Errno::NOENT) => return Ok(None),
            opened => opened?,
        };
        unlinkat(self.parts.root(), self.name(ending), AtFlags::empty())?;
        Ok(Some(file.into()))
    }

    fn take_about(&self) -> io::Result<Attributes> {
        let name: &[u8] = &self.name(".about");
        let about: Attributes =
            Attributes::new(&statat(self.parts.root(), name, AtFlags::SYMLINK_NOFOLLOW)?);
        unlinkat(self.parts.root(), name, AtFlags::empty())?;
        Ok(about)
    }

    fn take_note(&self, ending: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.take(ending)? else { return Ok(None) };
        let mut content: Vec<u8> = Vec::new();
        file.take(NOTE_BYTES_MAX).read_to_end(&mut content)?;
        Ok(Some(content))
    }

    /// Stores the extended attributes of a path, and returns the open file or directory.
    fn save_attributes(&self, path: &[u8]) -> io::Result<File> {
        let file: File = self.home.open(path, OFlags::RDONLY)?.into();
        self.write(".attributes", &extended::read(&file)?.copied.encode_to_vec())?;
        Ok(file)
    }

    fn restore_attributes(&self, file: &File) -> io::Result<()> {
        let bytes: Vec<u8> = self.take_note(".attributes")?.ok_or(io::ErrorKind::NotFound)?;
        let all: Option<ExtendedAttributes> = ExtendedAttributes::decode(&*bytes).ok();
        extended::write(file, &all.filter(extended::is_valid).ok_or(io::ErrorKind::InvalidData)?)
    }

    fn fold(&self, part: &Part) -> io::Result<()> {
        let Part { path, about, form } = part;
        let (parent, name) = split(path);
        let parent: OwnedFd = self.home.directory(parent)?;
        self.write(".path", path)?;
        match form {
            Form::Moved => {
                let rename = || Ok(renameat(&parent, name, self.parts.root(), self.name(""))?);
                return keeping_time(&parent, rename);
            }
            Form::Kept => {
                self.write(".kept", b"")?;
                return extended::write(self.save_attributes(path)?, &Default::default());
            }
            Form::Link => drop(self.write(".link", &self.home.target(path)?)?),
            Form::Same(first) => drop(self.write(".same", first)?),
            Form::Packed => {
                pack(&self.save_attributes(path)?, about.size, &self.write(".packed", b"")?)?;
            }
        }
        if matches!(form, Form::Link | Form::Packed) {
            attributes::set(self.write(".about", b"")?, about.uid, about.mode, about.modified_ns)?;
        }
        keeping_time(&parent, || Ok(unlinkat(&parent, name, AtFlags::empty())?))
    }

    fn unfold(&self, path: &[u8]) -> io::Result<()> {
        let (parent, name) = split(path);
        let parent: OwnedFd = self.home.directory(parent)?;
        keeping_time(&parent, || {
            if let Some(target) = self.take_note(".link")? {
                let about: Attributes = self.take_about()?;
                symlinkat(target, &parent, name)?;
                attributes::set_link(&parent, name, about.uid, about.modified_ns)
            } else if let Some(first) = self.take_note(".same")? {
                let (directory, first) = split(&first);
                Ok(linkat(self.home.directory(directory)?, first, &parent, name, AtFlags::empty())?)
            } else if let Some(packed) = self.take(".packed")? {
                let about: Attributes = self.take_about()?;
                let file: File = create(self.home, path)?;
                unpack(&packed, &file)?;
                self.restore_attributes(&file)?;
                attributes::set(file, about.uid, about.mode, about.modified_ns)
            } else if self.take(".kept")?.is_some() {
                self.restore_attributes(&self.home.directory(path)?.into())
            } else {
                Ok(renameat(self.parts.root(), self.name(""), &parent, name)?)
            }
        })
    }
}

/// Returns a name for the directory of the parts while a part may have the name [`FOLDED`].
fn interim_name() -> String {
    format!(".{:032x}", rand::random::<u128>())
}

/// Folds a directory whose files are hard links, without changing any of these files.
///
/// Returns the room that a restore of the directory needs, in bytes.
pub(crate) fn fold(directory: &Path) -> Result<u64, StoreError> {
    let home: Tree = Tree::new(directory).at(directory)?;
    let mut plan: Plan = Plan::default();
    home.walk(&Skip::default(), &mut |path, about| plan.add(&home, path, about).at_inner(path))?;
    let own: u64 =
        room::on_disk(plan.sizes.values().sum::<u64>() + plan.packed_bytes, plan.entries);
    if plan.parts.is_empty() {
        return Ok(own);
    }
    let added: u64 = room::on_disk(plan.packed_bytes, plan.parts.len() as u64 * FILES_OF_PART);
    let _room: Admitted = room::admit(directory, added).map_err(StoreError::NoRoom)?;
    let interim: String = interim_name();
    let fold_all = || {
        mkdirat(home.root(), &interim, Mode::RWXU)?;
        let parts: Tree = Tree::new(&directory.join(&interim))?;
        // The content of a directory goes first, so that each part is still at its path.
        for (number, part) in plan.parts.iter().enumerate().rev() {
            Slot { home: &home, parts: &parts, number }.fold(part)?;
        }
        Ok(renameat(home.root(), &interim, home.root(), FOLDED)?)
    };
    keeping_time(home.root(), fold_all).at(directory)?;
    Ok(own + added)
}

/// Turns a HOME that restic has restored into the HOME that the agent had.
///
/// # Errors
/// When a file cannot be written, or a part is not valid. The directory is then of no use.
pub fn unfold(directory: &Path) -> io::Result<()> {
    let home: Tree = Tree::new(directory)?;
    if matches!(statat(home.root(), FOLDED, AtFlags::SYMLINK_NOFOLLOW), Err(Errno::NOENT)) {
        return Ok(());
    }
    let interim: String = interim_name();
    keeping_time(home.root(), || {
        renameat(home.root(), FOLDED, home.root(), &interim)?;
        let parts: Tree = Tree::new(&directory.join(&interim))?;
        let mut slot: Slot<'_> = Slot { home: &home, parts: &parts, number: 0 };
        while let Some(path) = slot.take_note(".path")? {
            slot.unfold(&path)?;
            slot.number += 1;
        }
        Ok(unlinkat(home.root(), &interim, AtFlags::REMOVEDIR)?)
    })
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt, symlink},
    };

    use super::*;

    fn folded(home: &Path, files: &[(&str, &[u8])]) {
        for (name, content) in files {
            let path = home.join(".fleet-cluster-folded-1").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    #[test]
    fn format_1_is_unfolded() {
        let home = tempfile::tempdir().unwrap();
        let files: [(&str, &[u8]); 14] = [
            ("0.path", b"deep"),
            ("0/note", b"tea"),
            ("1.path", b"deep"),
            ("1.kept", b""),
            ("1.attributes", b"\x0a\x0b\x0a\x06user.\xe9\x12\x01v"),
            ("2.path", b"deep/link"),
            ("2.link", b"caf\xe9"),
            ("2.about", b""),
            ("3.about", b""),
            ("3.path", b"sparse"),
            ("3.packed", b"\x05\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0ab"),
            ("3.attributes", b""),
            ("4.path", b"deep/twin"),
            ("4.same", b"sparse"),
        ];
        folded(home.path(), &files);
        unfold(home.path()).unwrap();
        let tree = Tree::new(home.path()).unwrap();
        assert_eq!(fs::read(home.path().join("deep/note")).unwrap(), b"tea");
        assert_eq!(fs::read(home.path().join("deep/twin")).unwrap(), b"\0ab\0\0");
        assert_eq!(fs::metadata(home.path().join("sparse")).unwrap().nlink(), 2);
        assert_eq!(tree.target(b"deep/link").unwrap(), b"caf\xe9");
        let deep = File::from(tree.directory(b"deep").unwrap());
        assert_eq!(has_odd_attributes(&deep).unwrap(), extended::is_supported(&deep));
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 2);
    }

    #[test]
    fn no_part_leads_out_of_the_home() {
        for (path, first) in [("../new", "own"), ("up/new", "own"), ("new", "up/other")] {
            let top = tempfile::tempdir().unwrap();
            let home = top.path().join("home");
            folded(&home, &[("0.path", path.as_bytes()), ("0.same", first.as_bytes())]);
            fs::write(home.join("own"), "").unwrap();
            fs::write(top.path().join("other"), "").unwrap();
            symlink("..", home.join("up")).unwrap();
            assert!(unfold(&home).is_err(), "{path}");
            assert!(!top.path().join("new").exists() && !home.join("new").exists());
        }
    }
}
