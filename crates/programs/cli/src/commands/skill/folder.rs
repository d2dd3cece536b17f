//! The checked files of one skill, and their digest.

use anyhow::{Result, anyhow, ensure};
use fleet_proto::{
    convert::files::{check_path, file_set},
    v1::File,
};
use fleet_types::limits::{FLEET_FILES_MAX, FLEET_FILES_UNPACKED_BYTES_MAX};
use sha2::{Digest as _, Sha256};

/// The files of a skill, sorted by the bytes of their paths.
pub(super) struct Folder(Vec<File>);

/// Counts the files that a source announces, so that too many are refused before they are read.
#[derive(Default)]
pub(super) struct Announced {
    files: usize,
    bytes: u64,
}

impl Announced {
    /// Checks the path and the size of a further file.
    pub(super) fn add(&mut self, path: &str, bytes: u64) -> Result<()> {
        ensure!(
            check_path(path).is_ok() && !path.split('/').any(|it| it.eq_ignore_ascii_case(".git")),
            "the skill has a file with the forbidden path {:?}: ask its author to rename the file",
            format!("{path:.100}")
        );
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        ensure!(
            self.files <= FLEET_FILES_MAX && self.bytes <= FLEET_FILES_UNPACKED_BYTES_MAX as u64,
            "the skill has {} files with {} bytes or more, and a fleet may have {FLEET_FILES_MAX} \
             files with {FLEET_FILES_UNPACKED_BYTES_MAX} bytes: choose a smaller skill",
            self.files,
            self.bytes
        );
        Ok(())
    }
}

impl Folder {
    pub(super) fn new(files: Vec<File>) -> Result<Self> {
        let files: Vec<File> =
            file_set(files).map_err(|why| anyhow!(why))?.unwrap_or_default().files;
        ensure!(
            files.iter().any(|file| file.path == "SKILL.md"),
            "the folder has no SKILL.md, so it is no skill: name the folder that has this file"
        );
        Ok(Self(files))
    }

    /// Returns the SHA-256 hash of one line for each file, with mode, hash and path.
    ///
    /// ClawHub's own digest is of no use, because it sorts by locale and has no modes. Manifests
    /// hold the result, so the lines can never change.
    pub(super) fn sha256(&self) -> String {
        let mut hash = Sha256::new();
        for File { path, content, executable, .. } in &self.0 {
            let mode: &str = if *executable { "755" } else { "644" };
            hash.update(format!("{mode} {} {path}\n", const_hex::encode(Sha256::digest(content))));
        }
        const_hex::encode(hash.finalize())
    }

    /// Leaves out the files that ClawHub adds to a version, and changes after a scan or a transfer.
    pub(super) fn without_clawhubs_files(mut self) -> Self {
        self.0.retain(|file| !matches!(file.path.as_str(), "skill-card.md" | "_meta.json"));
        self
    }

    pub(super) fn files(&self) -> &[File] {
        &self.0
    }

    pub(super) fn into_files(self) -> Vec<File> {
        self.0
    }
}
