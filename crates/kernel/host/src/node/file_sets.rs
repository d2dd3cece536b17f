//! Keeps the files that owners state for the agents of this node.
//!
//! Each set is one file on disk, however many agents get it. An agent can therefore start again
//! without a leader, and the contents take memory only during a start.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::PathBuf,
};

use fleet_client::private_file;
use fleet_proto::v1::{File, FileSet};
use prost::Message;

/// The directory with the sets, which are named by their digests.
pub(crate) struct FileSets {
    pub(crate) directory: PathBuf,
}

impl FileSets {
    fn path(&self, digest: &str) -> io::Result<PathBuf> {
        match !digest.is_empty() && digest.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => Ok(self.directory.join(digest)),
            false => Err(io::Error::other(format!("{digest:?} is no digest of files"))),
        }
    }

    /// Writes the sets to disk that are not there yet.
    pub(crate) fn store(&self, sets: &[FileSet]) -> io::Result<()> {
        for set in sets {
            let path = self.path(&set.digest)?;
            let bytes = set.encode_to_vec();
            if !fs::read(&path).is_ok_and(|present| present == bytes) {
                fs::create_dir_all(&self.directory)?;
                private_file::write(&path, &bytes)?;
            }
        }
        Ok(())
    }

    /// Removes all sets whose digests are not `needed`.
    pub(crate) fn keep_only(&self, needed: &BTreeSet<&str>) {
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            if !entry.file_name().to_str().is_some_and(|name| needed.contains(name)) {
                // The next call removes a file that stays.
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Returns the files of several sets by their paths. A later set wins over an earlier one.
    pub(crate) fn read(&self, digests: &[String]) -> io::Result<BTreeMap<String, File>> {
        let mut files = BTreeMap::new();
        for digest in digests {
            let set = FileSet::decode(&*fs::read(self.path(digest)?)?)?;
            files.extend(set.files.into_iter().map(|file| (file.path.clone(), file)));
        }
        Ok(files)
    }
}
