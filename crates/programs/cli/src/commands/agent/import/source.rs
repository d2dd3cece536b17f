//! Finds the runtime's directory in a folder or an archive, and packs the directory as a HOME.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, IsTerminal, Read, Write, stdin},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use flate2::bufread::MultiGzDecoder;
use fleet_proto::v1::GetImportRulesResponse as Rules;
use fleet_text::Text;
use fleet_types::limits::{HOME_IMPORT_BYTES_MAX, TEXT_BYTES_MAX};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use tar::{Builder, EntryType, Header};
use walkdir::{DirEntry, WalkDir};

use super::config::{Moves, fits};
use crate::output::scratch::Scratch;

/// Greatest depth at which the configuration file is looked for. A backup holds the absolute path of
/// the directory below folders of its own.
const DEPTH_MAX: usize = 10;

/// The files of a previous machine.
pub(super) struct Source {
    rules: Rules,
    /// The runtime's directory on this machine.
    directory: PathBuf,
    /// Further folders on this machine, each after its place below HOME.
    folders: Vec<(PathBuf, PathBuf)>,
    /// Holds the unpacked archive, if the source is one.
    unpacked: Option<Scratch>,
}

/// Unpacks an archive into a directory that only this user can read.
fn unpack(from: impl Read) -> Result<Scratch> {
    let mut from = BufReader::new(from);
    let is_gzip = from.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    let from: Box<dyn Read> =
        if is_gzip { Box::new(MultiGzDecoder::new(from)) } else { Box::new(from) };
    let unpacked: Scratch = Scratch::new(&std::env::temp_dir(), "fleet-cluster-import-")?;
    let mut archive = tar::Archive::new(from.take(HOME_IMPORT_BYTES_MAX));
    // The entry `./` of an archive sets the mode of the directory that it is unpacked into.
    archive.unpack(unpacked.path().join("files"))?;
    // The reader takes the end of the input for the end of the archive, but a whole archive has a
    // second empty block there.
    let rest = io::copy(&mut archive.into_inner(), &mut io::sink())?;
    ensure!(rest >= 512, "the archive is cut short");
    Ok(unpacked)
}

/// Returns the highest directory below `root` that has the configuration file.
fn find(root: &Path, rules: &Rules) -> Result<PathBuf> {
    let file = &rules.config_file;
    for depth in 0..DEPTH_MAX {
        let entries = WalkDir::new(root).min_depth(depth).max_depth(depth).sort_by_file_name();
        let folders = entries.into_iter().flatten().filter(|entry| entry.file_type().is_dir());
        let found: Vec<PathBuf> =
            folders.map(DirEntry::into_path).filter(|folder| folder.join(file).is_file()).collect();
        match &found[..] {
            [] => {}
            [only] => return Ok(only.clone()),
            [one, other, ..] => {
                let [one, other] =
                    [one, other].map(|it| it.strip_prefix(root).unwrap_or(it).display());
                bail!("both {one} and {other} have {file}: import one of these folders");
            }
        }
    }
    bail!(
        "no {file} is in it: name the folder {} or a folder above it; the folder of a Docker volume \
         can be read only by root",
        rules.directory
    )
}

impl Source {
    /// Opens a directory or an archive.
    pub(super) fn open(path: &Path, rules: Rules) -> Result<Self> {
        let unpacking =
            || format!("reading {} as a tar archive, plain or with gzip", path.display());
        let unpacked = if path == Path::new("-") {
            ensure!(
                !stdin().is_terminal(),
                "standard input is a terminal: pipe an archive into it"
            );
            Some(unpack(stdin()).with_context(unpacking)?)
        } else {
            let file = File::open(path).with_context(|| format!("reading {}", path.display()))?;
            (!path.is_dir()).then(|| unpack(file).with_context(unpacking)).transpose()?
        };
        let root = unpacked.as_ref().map_or(path, Scratch::path).canonicalize()?;
        let directory = find(&root, &rules).with_context(|| path.display().to_string())?;
        Ok(Self { rules, directory, folders: Vec::new(), unpacked })
    }

    /// Adds a folder of this machine, which takes the place of anything at `place` below HOME.
    pub(super) fn add_folder(&mut self, place: String, folder: &Path) -> Result<()> {
        let found = folder.canonicalize().ok().filter(|folder| folder.is_dir());
        let found =
            found.with_context(|| format!("--folder: {} is no folder", folder.display()))?;
        self.folders.push((place.into(), found));
        Ok(())
    }

    /// Returns paths under which the previous machine may have known the directory.
    pub(super) fn old_paths(&self) -> Vec<String> {
        let name = self.directory.file_name().unwrap_or_default().display();
        let whole = match &self.unpacked {
            Some(unpacked) => {
                let root = unpacked.path().canonicalize().unwrap_or_default().join("files");
                Path::new("/").join(self.directory.strip_prefix(root).unwrap_or(&self.directory))
            }
            None => self.directory.clone(),
        };
        let whole = Some(whole.display().to_string()).filter(|whole| whole != "/");
        whole.into_iter().chain([format!("~/{name}")]).collect()
    }

    /// Returns the configuration as JSON.
    pub(super) fn config(&self) -> Result<String> {
        let text = Text::read(&self.directory.join(&self.rules.config_file), TEXT_BYTES_MAX)?;
        let config = fleet_text::config(&Text { name: self.rules.config_file.clone(), ..text });
        config.context("mend the configuration of the source, or pass another with --config-file")
    }

    /// Returns whether the import has a folder with entries at a place below HOME.
    pub(super) fn has(&self, place: &Path) -> bool {
        let own = (PathBuf::from(&self.rules.directory), self.directory.clone());
        self.folders.iter().chain([&own]).any(|(start, folder)| {
            let below = place.strip_prefix(start).ok();
            let entries = below.and_then(|below| fs::read_dir(folder.join(below)).ok());
            entries.is_some_and(|mut entries| entries.next().is_some())
        })
    }

    fn is_listed(&self, patterns: &[String], path: &Path) -> bool {
        let below = path.strip_prefix(&self.directory).unwrap_or(path).to_string_lossy();
        patterns.iter().any(|pattern| fits(pattern, &below, '/'))
    }

    /// Returns the paths of the files with plain keys, as they will be below HOME.
    pub(super) fn key_files(&self) -> Vec<String> {
        let entries = WalkDir::new(&self.directory).sort_by_file_name().into_iter().flatten();
        let listed = entries.filter(|entry| self.is_listed(&self.rules.key_files, entry.path()));
        let below =
            |entry: DirEntry| Some(entry.path().strip_prefix(&self.directory).ok()?.to_owned());
        listed
            .filter_map(below)
            .map(|path| format!("{}/{}", self.rules.directory, path.display()))
            .collect()
    }

    /// Refuses a source that cannot be read completely, or whose gateway still runs.
    ///
    /// `is_stated` is the user's word that the gateway has stopped, which a lock of the kernel
    /// overrules.
    pub(super) fn check_stopped(&self, is_stated: bool) -> Result<()> {
        let why = "because two gateways with one account break each other, and a copy of a running \
                   database can be damaged";
        let mut left = None;
        for entry in WalkDir::new(&self.directory) {
            let entry = entry?;
            if !entry.file_type().is_file() {
                continue;
            }
            let shown = entry.path().strip_prefix(&self.directory)?.display().to_string();
            let file = File::open(entry.path()).with_context(|| format!("reading {shown}"))?;
            if fcntl_getlk(&file, &Flock::from(FlockType::WriteLock))
                .is_ok_and(|lock| lock.is_some())
            {
                bail!(
                    "the previous gateway still runs, and has locked {shown}: stop it for good first, {why}"
                );
            }
            if self.is_listed(&self.rules.lock_files, entry.path()) {
                left = Some(shown);
            }
        }
        match left.filter(|_| !is_stated) {
            Some(lock) => bail!(
                "the source has the lock file {lock}, so its gateway still runs or was killed: stop \
                 it for good and copy its files again, {why}; if it was killed, add --source-is-stopped"
            ),
            None => Ok(()),
        }
    }

    /// Writes the archive of the new HOME.
    pub(super) fn pack(&self, to: impl Write, moves: &Moves) -> io::Result<()> {
        let mut archive = Builder::new(to);
        archive.follow_symlinks(false);
        let own = (PathBuf::from(&self.rules.directory), self.directory.clone());
        for (start, folder) in [&own].into_iter().chain(&self.folders) {
            let name = |entry: &DirEntry| {
                start.join(entry.path().strip_prefix(folder).unwrap_or(Path::new("")))
            };
            let is_taken = |entry: &DirEntry| {
                let is_replaced = self.folders.iter().any(|(place, _)| *place == name(entry));
                entry.depth() == 0
                    || !is_replaced && !self.is_listed(&self.rules.left_out, entry.path())
            };
            for entry in WalkDir::new(folder).sort_by_file_name().into_iter().filter_entry(is_taken)
            {
                let entry = entry?;
                pack_entry(&mut archive, &entry, &name(&entry), moves).map_err(|error| {
                    io::Error::new(
                        error.kind(),
                        format!("reading {}: {error}", entry.path().display()),
                    )
                })?;
            }
        }
        archive.into_inner()?.flush()
    }
}

/// Adds a file, a directory or a link to an archive. Sockets are left out.
fn pack_entry(
    archive: &mut Builder<impl Write>,
    entry: &DirEntry,
    name: &Path,
    moves: &Moves,
) -> io::Result<()> {
    if entry.file_type().is_symlink() {
        let old = fs::read_link(entry.path())?;
        let new = old.to_str().and_then(|old| moves.mended(old)).map(PathBuf::from);
        if new.is_none() && old.is_absolute() {
            eprintln!("{} is a link to {}, which is not imported", name.display(), old.display());
        }
        let mut header = Header::new_gnu();
        header.set_metadata(&entry.path().symlink_metadata()?);
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        archive.append_link(&mut header, name, new.unwrap_or(old))
    } else if entry.file_type().is_file() {
        let file = File::open(entry.path())?;
        let mut header = Header::new_gnu();
        header.set_metadata(&file.metadata()?);
        let content = file.chain(io::repeat(0)).take(header.size()?);
        archive.append_data(&mut header, name, content)
    } else if entry.file_type().is_dir() {
        archive.append_dir(name, entry.path())
    } else {
        Ok(())
    }
}
