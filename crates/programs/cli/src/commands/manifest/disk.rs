//! Reads the files that a manifest names from the user's disk.

use std::{fs, io::Read, os::unix::fs::PermissionsExt, path::Path};

use anyhow::{Context as _, Result, ensure};
use fleet_manifest::format::{Folder, GitIgnored, Pin};
use fleet_proto::v1::{File, ManifestFile};
use fleet_types::limits::FLEET_FILES_UNPACKED_BYTES_MAX;
use tokio::{runtime::Handle, task::block_in_place};
use walkdir::WalkDir;

use super::gitignore;
use crate::commands::skill;

/// The directory of a manifest.
pub struct Directory<'a>(pub &'a Path);

impl Folder for Directory<'_> {
    fn fetch(&mut self, pin: &Pin) -> Result<Vec<File>> {
        block_in_place(|| Handle::current().block_on(skill::files_of(pin)))
    }

    fn read(&mut self, from: &str, add: &mut dyn FnMut(ManifestFile) -> Result<()>) -> Result<()> {
        gitignore::refuse_ignored_source(self.0, from)?;
        gitignore::refuse_ignored(&self.0.join(from))?;
        self.read_with(from, GitIgnored::Store, add)
    }

    /// Reads a file, or all files of a folder except those of git.
    fn read_with(
        &mut self,
        from: &str,
        ignored: GitIgnored,
        add: &mut dyn FnMut(ManifestFile) -> Result<()>,
    ) -> Result<()> {
        if ignored == GitIgnored::Skip {
            gitignore::refuse_ignored_source(self.0, from)?;
        }
        let reading = |path: &Path| format!("reading {}", path.display());
        let source = self.0.join(from);
        // The manifest may name a link. Links further down could lead to files that nobody meant.
        let source = source.canonicalize().with_context(|| reading(&source))?;
        let entries = WalkDir::new(&source).sort_by_file_name().into_iter();
        let mut is_found = false;
        let kept = (ignored == GitIgnored::Skip).then(|| gitignore::kept(&source)).transpose()?;
        let is_kept = |path: &Path| {
            !path.ends_with(".git") && kept.as_ref().is_none_or(|kept| kept.contains(path))
        };
        for entry in entries.filter_entry(|entry| entry.depth() == 0 || is_kept(entry.path())) {
            let entry = entry?;
            if entry.file_type().is_dir() {
                continue;
            }
            let shown = entry.path().display();
            ensure!(
                entry.file_type().is_file(),
                "{shown} is a symbolic link or a special file: put a copy in its place"
            );
            let below = entry.path().strip_prefix(&source)?.to_str();
            let path = below.with_context(|| format!("{shown} needs a name in UTF-8"))?.into();
            let mut content = Vec::new();
            let file = fs::File::open(entry.path()).with_context(|| reading(entry.path()))?;
            let executable = file.metadata()?.permissions().mode() & 0o100 != 0;
            let read =
                file.take(FLEET_FILES_UNPACKED_BYTES_MAX as u64 + 1).read_to_end(&mut content);
            read.with_context(|| reading(entry.path()))?;
            add(ManifestFile { path, content, executable })?;
            is_found = true;
        }
        ensure!(is_found, "{} has no files", source.display());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_git_ignores_need_a_stated_choice() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(".gitignore"), ".env").unwrap();
        fs::write(folder.path().join(".env"), "KEY=swordfish").unwrap();
        let refusal = Directory(folder.path()).read(".", &mut |_| Ok(())).unwrap_err();
        assert!(refusal.to_string().contains("Git ignores \".env\""), "{refusal}");
        for (choice, expected) in [(GitIgnored::Skip, 1), (GitIgnored::Store, 2)] {
            let mut files: Vec<ManifestFile> = Vec::new();
            let mut add = |file: ManifestFile| {
                files.push(file);
                Ok(())
            };
            Directory(folder.path()).read_with(".", choice, &mut add).unwrap();
            assert_eq!(files.len(), expected);
        }
    }

    #[test]
    fn a_single_file_that_git_ignores_needs_a_stated_choice() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("keys")).unwrap();
        fs::write(folder.path().join(".gitignore"), ".env\nkeys/").unwrap();
        let mut beside = Directory(folder.path());
        for name in [".env", "keys/key.json"] {
            fs::write(folder.path().join(name), "swordfish").unwrap();
            let refusal = beside.read(name, &mut |_| Ok(())).unwrap_err();
            assert!(refusal.to_string().contains("gitignored: store"), "{refusal}");
            assert!(beside.read_with(name, GitIgnored::Skip, &mut |_| Ok(())).is_err());
            beside.read_with(name, GitIgnored::Store, &mut |_| Ok(())).unwrap();
        }
        beside.read(".gitignore", &mut |_| Ok(())).unwrap();
    }

    #[test]
    fn a_named_folder_that_git_ignores_needs_store() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("keys/old")).unwrap();
        fs::write(folder.path().join("keys/old/key.json"), "swordfish").unwrap();
        let mut beside = Directory(folder.path());
        beside.read("keys", &mut |_| Ok(())).unwrap();
        fs::write(folder.path().join(".gitignore"), "keys/").unwrap();
        for name in ["keys", "keys/old"] {
            let refusal = beside.read(name, &mut |_| Ok(())).unwrap_err();
            assert!(refusal.to_string().contains("gitignored: store"), "{refusal}");
            assert!(beside.read_with(name, GitIgnored::Skip, &mut |_| Ok(())).is_err());
            beside.read_with(name, GitIgnored::Store, &mut |_| Ok(())).unwrap();
        }
        beside.read_with(".", GitIgnored::Skip, &mut |_| Ok(())).unwrap();
    }

    #[test]
    fn a_missing_file_and_a_link_in_a_folder_are_named() {
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("elsewhere", folder.path().join("link")).unwrap();
        for (from, expected) in [("none", "No such file"), (".", "link is a symbolic link")] {
            let error = Directory(folder.path()).read(from, &mut |_| Ok(())).unwrap_err();
            assert!(format!("{error:#}").contains(expected), "{from}: {error:#}");
        }
    }
}
