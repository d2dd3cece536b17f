//! Packs a directory of this machine as a tar archive.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use fleet_proto::v1::Runtime;
use tar::{Builder, Header};
use walkdir::{DirEntry, WalkDir};

/// A directory whose files become a HOME.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// Path of the directory in the archive.
    name: PathBuf,
}

fn is_gone(error: &walkdir::Error) -> bool {
    error.io_error().is_some_and(|error| error.kind() == io::ErrorKind::NotFound)
}

impl Directory {
    /// Checks that the directory can be read and has files.
    pub fn open(typed: &Path) -> Result<Self> {
        let path = typed.canonicalize().with_context(|| format!("reading {}", typed.display()))?;
        let directory = Self { path, name: PathBuf::new() };
        let mut has_files = false;
        for entry in directory.entries() {
            has_files |= entry?.file_type().is_file();
        }
        ensure!(has_files, "{} has no files", typed.display());
        Ok(directory)
    }

    /// Keeps the directory's name in the archive if a runtime has its state under that hidden name.
    pub fn keep_name(&mut self, typed: &Path, runtimes: &[Runtime]) {
        let mut names = runtimes.iter().map(|runtime| runtime.state_directory.as_str());
        let is_own =
            |it: &&str| it.starts_with('.') && (typed.ends_with(it) || self.path.ends_with(it));
        self.name = names.find(is_own).unwrap_or_default().into();
    }

    /// Returns all entries without those that have just vanished.
    fn entries(&self) -> impl Iterator<Item = Result<DirEntry, walkdir::Error>> {
        let entries = WalkDir::new(&self.path).sort_by_file_name().into_iter();
        entries.filter(|entry| !entry.as_ref().is_err_and(is_gone))
    }

    /// Writes the archive. Links stay links, and sockets are left out.
    pub fn pack(&self, to: impl Write) -> io::Result<()> {
        let mut archive = Builder::new(to);
        archive.follow_symlinks(false);
        for entry in self.entries() {
            let entry = entry?;
            match self.pack_entry(&entry, &mut archive) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                packed => packed.map_err(|error| {
                    let path = entry.path().display();
                    io::Error::new(error.kind(), format!("reading {path}: {error}"))
                })?,
            }
        }
        archive.into_inner()?.flush()
    }

    fn pack_entry(&self, entry: &DirEntry, archive: &mut Builder<impl Write>) -> io::Result<()> {
        let (path, kind) = (entry.path(), entry.file_type());
        let below = path.strip_prefix(&self.path).map_err(io::Error::other)?;
        // The library refuses a long name unless the name begins with UTF-8.
        let start: &Path = Path::new(if below.to_str().is_some() { "" } else { "." });
        let name: PathBuf = start.join(&self.name).join(below);
        if name.as_os_str().is_empty() {
            return Ok(());
        }
        if kind.is_file() {
            let file = File::open(path)?;
            let about = file.metadata()?;
            let mut header = Header::new_gnu();
            header.set_metadata(&about);
            // The file may grow or shrink while it is read, but the archive states its size first.
            let content = file.chain(io::repeat(0)).take(about.len());
            archive.append_data(&mut header, name, content)
        } else if kind.is_dir() || kind.is_symlink() {
            archive.append_path_with_name(path, name)
        } else {
            Ok(())
        }
    }
}

/// Returns whether a path is a directory.
///
/// # Errors
/// When there is nothing at the path.
pub fn is_directory(path: &Path) -> Result<bool> {
    let about = fs::metadata(path).with_context(|| format!("reading {}", path.display()))?;
    Ok(about.is_dir())
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeMap,
        os::unix::{
            fs::{PermissionsExt, symlink},
            net::UnixListener,
        },
    };

    use super::*;

    /// Returns the entries of an archive, with the content of files and the targets of links.
    fn packed(path: &Path) -> BTreeMap<String, String> {
        let mut archive = Vec::new();
        let mut directory = Directory::open(path).unwrap();
        directory.keep_name(path, &[crate::mock::default_runtime()]);
        directory.pack(&mut archive).unwrap();
        let mut archive = tar::Archive::new(archive.as_slice());
        let entries = archive.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let name = String::from_utf8(entry.path_bytes().into_owned()).unwrap();
            let mode = entry.header().mode().unwrap() & 0o777;
            let text = match entry.link_name().unwrap() {
                Some(target) => format!("-> {}", target.display()),
                None if entry.header().entry_type().is_dir() => String::new(),
                None => {
                    let mut content = String::new();
                    entry.read_to_string(&mut content).unwrap();
                    format!("{mode:o} {content}")
                }
            };
            (name.trim_end_matches('/').to_owned(), text)
        });
        entries.collect()
    }

    #[test]
    fn an_openclaw_directory_keeps_its_name() {
        let home = tempfile::tempdir().unwrap();
        let state = home.path().join(".openclaw");
        fs::create_dir_all(state.join("credentials")).unwrap();
        fs::write(state.join("credentials/creds.json"), "{}").unwrap();
        fs::set_permissions(state.join("credentials/creds.json"), PermissionsExt::from_mode(0o600))
            .unwrap();
        symlink("/etc/hosts", state.join("link")).unwrap();
        let _socket = UnixListener::bind(state.join("socket")).unwrap();
        let expected = [
            (".openclaw", ""),
            (".openclaw/credentials", ""),
            (".openclaw/credentials/creds.json", "600 {}"),
            (".openclaw/link", "-> /etc/hosts"),
        ];
        let expected: BTreeMap<String, String> =
            expected.map(|(name, text)| (name.into(), text.into())).into();
        assert_eq!(packed(&state), expected);
        assert_eq!(packed(home.path()), expected, "the content of another directory is the HOME");
    }

    #[test]
    fn a_directory_without_files_is_refused() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("a")).unwrap();
        let refused = Directory::open(home.path()).unwrap_err().to_string();
        assert!(refused.ends_with("has no files"), "{refused}");
        assert!(Directory::open(&home.path().join("b")).is_err());
    }

    #[test]
    fn a_long_name_need_not_be_utf8() {
        use std::{ffi::OsStr, os::unix::ffi::OsStrExt};
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(OsStr::from_bytes(&[0xe4; 120])), "").unwrap();
        Directory::open(home.path()).unwrap().pack(io::sink()).unwrap();
    }
}
