//! Archives: the tar file of a HOME, and the result of a task.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    os::unix::{
        ffi::OsStringExt,
        fs::{MetadataExt, chroot},
    },
    path::{Path, PathBuf},
    sync::Once,
};

use fleet_home::{
    HomeLabel, HomeStore, Homes, Skip, Source, StoreError, task_archive::Archive,
    task_folder::TaskFolders,
};
use tar::{EntryType, Header};
use walkdir::{DirEntry, WalkDir};

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[last_entry_counts, damaged_tar_stays_inside, result_has_safe_names];

const UID: u32 = 1_234;
/// Largest HOME, in bytes.
const BYTES_MAX: u64 = 64 << 10;
const HOMES: &str = "/scratch/homes";
/// A file that no archive may read or change.
const OUTSIDE: &str = "/scratch/outside";

/// The mode and the bytes of each file, directory and link.
type Contents = BTreeMap<PathBuf, (u32, Vec<u8>)>;

/// Empties the folder of the HOMEs.
fn prepare() {
    static CONFINED: Once = Once::new();
    // A path that escapes must not reach the files of the developer.
    CONFINED.call_once(|| {
        chroot(".").expect("the fuzzer is root");
        fs::write(OUTSIDE, secret()).and_then(|()| fs::create_dir(HOMES)).expect("a tmpfs");
    });
    fs::remove_dir_all(HOMES).and_then(|()| fs::create_dir(HOMES)).expect("an empty folder");
}

/// Returns the content of [`OUTSIDE`], which no line of an input can have.
fn secret() -> Vec<u8> {
    b"secret\n".repeat(9)
}

/// Lists a HOME. Returns none if a path is too long for the kernel.
fn contents(home: &Path) -> Option<Contents> {
    let mut contents: Contents = Contents::new();
    for entry in WalkDir::new(home).min_depth(1) {
        let entry: DirEntry = entry.ok()?;
        let about: Metadata = fs::symlink_metadata(entry.path()).ok()?;
        let bytes: Vec<u8> = match about.file_type() {
            kind if kind.is_dir() => Vec::new(),
            kind if kind.is_file() && about.mode() & 0o6000 == 0 => fs::read(entry.path()).ok()?,
            _ => fs::read_link(entry.path()).expect("a link").into_os_string().into_vec(),
        };
        assert!(about.uid() == UID && bytes != secret(), "{entry:?}");
        // The path of a file repeats the names of all its directories.
        crate::resources::allow(8 * entry.path().as_os_str().len());
        contents.insert(entry.path().strip_prefix(home).ok()?.into(), (about.mode(), bytes));
    }
    Some(contents)
}

fn import(agent: &str, mut archive: &[u8]) -> Result<PathBuf, StoreError> {
    let store: HomeStore = Homes::new(HOMES.as_ref()).of(&agent.parse().expect("a name"));
    store.import(&mut archive, BYTES_MAX, HomeLabel { uid: UID, generation: 1 })?;
    Ok(store.home().into())
}

/// Imports an archive, and checks that nothing escapes and that an export has the same files.
fn unpack(archive: &[u8]) -> Option<Contents> {
    prepare();
    let changes = || -> [Option<(i64, i64)>; 3] {
        ["/", "/scratch", OUTSIDE]
            .map(|path| fs::metadata(path).ok().map(|it| (it.ctime(), it.ctime_nsec())))
    };
    let before: [Option<(i64, i64)>; 3] = changes();
    let imported: Result<PathBuf, StoreError> = import("f/first", archive);
    assert_eq!(changes(), before, "the import has changed a file outside");
    // The folder of an unfinished import lies at the fourth level.
    for entry in WalkDir::new(HOMES).max_depth(4).into_iter().flatten() {
        let path: &Path = entry.path();
        let is_home: bool =
            path.starts_with("/scratch/homes/f/first") || path.ends_with("first/new");
        assert!(
            is_home || fs::symlink_metadata(path).is_ok_and(|it| it.uid() != UID),
            "{path:?} is outside"
        );
    }
    if let Err(StoreError::File(error)) = &imported {
        assert_eq!(error.source.kind(), std::io::ErrorKind::InvalidFilename, "{error:?}");
    }
    let home: PathBuf = imported.ok()?;
    let first: Contents = contents(&home)?;
    let skip: Skip = Skip::new(&[]).expect("no pattern");
    let mut exported: Vec<u8> = Vec::new();
    Source::new(&home, &skip, UID).export(&mut exported).expect("an export");
    assert_eq!(contents(&import("f/again", &exported).expect("a valid export"))?, first);
    Some(first)
}

/// Reads lines of the form `KIND PATH TEXT`. The text is the content, or the target of a link.
fn entries(lines: &[u8]) -> Vec<(EntryType, &[u8], &[u8])> {
    let entries = lines.split(|it| *it == b'\n').take(20).filter_map(|line| {
        let mut words = line.splitn(3, |it| *it == b' ');
        Some((EntryType::new(*words.next()?.first()?), words.next()?, words.next().unwrap_or(&[])))
    });
    entries.collect()
}

fn overwrite(field: &mut [u8], bytes: &[u8]) {
    let length: usize = field.len().min(bytes.len());
    field[..length].copy_from_slice(&bytes[..length]);
}

/// Writes an archive with valid checksums. Each pair of bytes in `damage` changes the first header.
fn tar(lines: &[u8], mut damage: &[u8]) -> Vec<u8> {
    let mut archive: Vec<u8> = Vec::new();
    for (kind, path, text) in entries(lines) {
        let mut header: Header = Header::new_gnu();
        overwrite(&mut header.as_old_mut().name, path);
        overwrite(&mut header.as_old_mut().linkname, text);
        let content: Vec<u8> = match kind {
            EntryType::Link | EntryType::Symlink => Vec::new(),
            EntryType::XHeader => [text, b"\n"].concat(),
            _ => text.into(),
        };
        header.set_entry_type(kind);
        header.set_mode(0o6755);
        header.set_size(content.len() as u64);
        if let (EntryType::GNUSparse, Some(gnu)) = (kind, header.as_gnu_mut()) {
            gnu.sparse[0].set_offset(512);
            gnu.sparse[0].set_length(content.len() as u64);
            gnu.set_real_size(512 + content.len() as u64);
        }
        let mut at: usize = 0;
        for [step, byte] in std::mem::take(&mut damage).as_chunks().0 {
            at += usize::from(*step);
            header.as_mut_bytes()[at % 512] = *byte;
        }
        header.set_cksum();
        archive.extend([header.as_bytes(), &content[..]].concat());
        archive.resize(archive.len().next_multiple_of(512), 0);
    }
    archive.extend([0; 1_024]);
    archive
}

fn last_entry_counts(input: &Input) -> Option<()> {
    let archive: Vec<u8> = tar(&input.bytes, &[]);
    let home: Contents = unpack(&archive)?;
    let mut reader: tar::Archive<&[u8]> = tar::Archive::new(&archive);
    let last: tar::Entry<'_, &[u8]> = reader.entries().ok()?.last()?.ok()?;
    last.header().entry_type().is_file().then_some(())?;
    let start: usize = last.raw_file_position().try_into().ok()?;
    let content: &[u8] = &archive[start..][..last.size().try_into().ok()?];
    let path: PathBuf = last.path().ok()?.iter().filter(|it| *it != ".").collect();
    assert_eq!(home.get(&path), Some(&(0o100_755, content.into())), "{path:?}");
    Some(())
}

fn damaged_tar_stays_inside(input: &Input) -> Option<()> {
    let (damage, lines): (&[u8], &[u8]) =
        input.bytes.split_at(memchr::memchr(b'\n', &input.bytes)?);
    let archive: Vec<u8> = tar(lines, damage);
    unpack(&archive[..archive.len().saturating_sub(input.variant * 16)]).map(drop)
}

fn result_has_safe_names(input: &Input) -> Option<()> {
    prepare();
    let results: PathBuf = Path::new(HOMES).join(".tasks/results");
    let index_bytes: u32 = input.bytes.len().abs_diff(input.variant).try_into().ok()?;
    let bytes: Vec<u8> = [&input.bytes[..], &index_bytes.to_be_bytes()].concat();
    fs::create_dir_all(&results).and_then(|()| fs::write(results.join("r"), bytes)).expect("room");
    let archive: Archive =
        TaskFolders::open(HOMES.as_ref()).expect("a HOME").result("r", &Default::default()).ok()?;
    assert!(archive.describe(0).size <= fleet_types::limits::TASK_FILES_BYTES_MAX);
    for file in archive.files() {
        assert!(!file.name.starts_with('/') && file.name.split('/').all(|it| it != ".."));
        // The fuzzer cannot compute a digest, so no block may pass.
        assert!(archive.read(&file.name, file.size_bytes / 2).unwrap_or_default().is_empty());
    }
    Some(())
}
