//! The files that a call sends with its manifest. Their paths are only names, and lead to no disk.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use fleet_proto::v1::{File, ManifestFile};
use fleet_types::limits::{MANIFEST_CALL_FILES_BYTES_MAX, MANIFEST_CALL_FILES_MAX};

use super::{
    files::{Folder, GitIgnored},
    pin::Pin,
};

/// Longest path of a file, in bytes.
const PATH_BYTES_MAX: usize = 1_024;
/// Bytes that each use of a file counts beside its content, so that empty files have a limit, too.
const USE_BYTES: usize = 128;

/// The files of a call.
pub struct Attached {
    files: BTreeMap<String, ManifestFile>,
    used_bytes: usize,
    has_gitignore: bool,
}

/// Returns one spelling for `a/b`, `./a//b` and `a/b/`. Only paths below the manifest begin with
/// `./`, and all end with `/`, so that a folder is a prefix of exactly its files.
fn key_of(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let root = match parts.first() {
        _ if path.starts_with('/') => "/",
        Some(&"..") => "",
        _ => "./",
    };
    parts.iter().fold(root.to_owned(), |key, part| key + part + "/")
}

impl Attached {
    /// Takes the files of a call.
    ///
    /// # Errors
    /// When there are too many files, or a path is empty, too long or there twice.
    pub fn new(sent: Vec<ManifestFile>) -> Result<Self> {
        ensure!(
            sent.len() <= MANIFEST_CALL_FILES_MAX,
            "files: the call has {} files: send at most {MANIFEST_CALL_FILES_MAX}",
            sent.len()
        );
        let mut files = BTreeMap::new();
        for (index, mut file) in sent.into_iter().enumerate() {
            let path = std::mem::take(&mut file.path);
            ensure!(
                (1..=PATH_BYTES_MAX).contains(&path.len()),
                "files[{index}].path has {} bytes: use 1 to {PATH_BYTES_MAX}",
                path.len()
            );
            let is_new = files.insert(key_of(&path), file).is_none();
            ensure!(is_new, "files[{index}].path: {path:?} is there twice: send each file once");
        }
        let has_gitignore = files.keys().any(|key| key.ends_with("/.gitignore/"));
        Ok(Self { files, used_bytes: 0, has_gitignore })
    }
}

impl Folder for Attached {
    /// A caller must not make a node contact an address of the caller's choice.
    fn fetch(&mut self, _: &Pin) -> Result<Vec<File>> {
        bail!(
            "the server fetches nothing from Git or ClawHub: apply the manifest with the command \
             line, or send the files and name their folder with `from`"
        )
    }

    fn read(&mut self, from: &str, add: &mut dyn FnMut(ManifestFile) -> Result<()>) -> Result<()> {
        let is_file: bool = self.files.contains_key(&key_of(from));
        self.read_with(from, if is_file { GitIgnored::Store } else { GitIgnored::Skip }, add)
    }

    /// The sender chooses the files. A `.gitignore` among them shows that it may have sent all.
    fn read_with(
        &mut self,
        from: &str,
        ignored: GitIgnored,
        add: &mut dyn FnMut(ManifestFile) -> Result<()>,
    ) -> Result<()> {
        ensure!(
            ignored == GitIgnored::Store || !self.has_gitignore,
            "gitignored: the server reads no .gitignore: send neither that file nor the files that \
             it lists, or state `gitignored: store`"
        );
        let folder = key_of(from);
        let mut is_found = false;
        for (key, file) in self.files.range(folder.clone()..) {
            let Some(below) = key.strip_prefix(&folder) else { break };
            self.used_bytes += USE_BYTES + below.len() + file.content.len();
            ensure!(
                self.used_bytes <= MANIFEST_CALL_FILES_BYTES_MAX,
                "all uses of `from` have more than {MANIFEST_CALL_FILES_BYTES_MAX} bytes: state \
                 files that agents share in `files` or `file_sets` of their fleet"
            );
            // The command line leaves the files of git out, too.
            if below.split('/').all(|part| part != ".git") {
                add(ManifestFile { path: below.trim_end_matches('/').into(), ..file.clone() })?;
                is_found = true;
            }
        }
        ensure!(
            is_found,
            "the call has no file or folder {from:?}: send it in the field `files`, because the \
             server reads no path"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_beside_a_gitignore_needs_a_stated_choice() {
        let file = |path: &str| ManifestFile { path: path.into(), ..ManifestFile::default() };
        let mut sent = Attached::new(vec![file(".gitignore"), file("app/.env")]).unwrap();
        let refusal = sent.read("app", &mut |_| Ok(())).unwrap_err();
        assert!(refusal.to_string().contains("gitignored: store"), "{refusal}");
        sent.read_with("app", GitIgnored::Store, &mut |_| Ok(())).unwrap();
        sent.read("app/.env", &mut |_| Ok(())).unwrap();
    }
}
