//! Finds the files of a folder that Git ignores, because such files often hold keys.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use fleet_text::words::some_of;
use ignore::WalkBuilder;

/// Most files and folders that are visited. A fleet can store far fewer.
const ENTRIES_MAX: usize = 100_000;

/// Returns the files and folders from the absolute path `source` down that Git does not ignore.
///
/// The user's global rules count, too, because many people name `.env` only there.
pub(super) fn kept(source: &Path) -> Result<BTreeSet<PathBuf>> {
    kept_from(source, source)
}

/// Works like [`kept`], but the rules also apply to the way from the folder `top` down to `source`.
fn kept_from(top: &Path, source: &Path) -> Result<BTreeSet<PathBuf>> {
    let is_in_repository = source.ancestors().any(|folder| folder.join(".git").exists());
    let mut walk = WalkBuilder::new(top);
    walk.hidden(false).ignore(false);
    // The rules of folders above a repository end at its root.
    walk.require_git(is_in_repository);
    let wanted: PathBuf = source.to_owned();
    walk.filter_entry(move |entry| {
        let is_on_way: bool = wanted.starts_with(entry.path());
        is_on_way || entry.path().starts_with(&wanted) && entry.file_name() != ".git"
    });
    let mut kept = BTreeSet::new();
    for entry in walk.build() {
        let entry = entry?;
        if let Some(error) = entry.error() {
            bail!("{error}: correct the line, or state `gitignored: store`");
        }
        kept.insert(entry.into_path());
        let shown = source.display();
        ensure!(kept.len() <= ENTRIES_MAX, "{shown} has too many files: name a smaller folder");
    }
    Ok(kept)
}

/// Returns the ignored files and folders, without the contents of these folders.
fn ignored(source: &Path) -> Result<Vec<String>> {
    let source = source.canonicalize()?;
    let kept = kept(&source)?;
    let mut names = Vec::new();
    for folder in kept.iter().filter(|path| path.is_dir() && !path.is_symlink()) {
        for entry in folder.read_dir()? {
            let path = entry?.path();
            if !kept.contains(&path) && !path.ends_with(".git") {
                names.push(format!("{:?}", path.strip_prefix(&source)?.to_string_lossy()));
            }
        }
    }
    names.sort();
    Ok(names)
}

/// Refuses a folder with files that Git ignores. Skipping them could drop the output of a build.
pub(super) fn refuse_ignored(source: &Path) -> Result<()> {
    let names: Vec<String> = if source.is_dir() { ignored(source)? } else { Vec::new() };
    ensure!(
        names.is_empty(),
        "Git ignores {} in {}, and such files often hold keys: remove them, or write `gitignored: \
         skip` or `gitignored: store` beside `from` in a manifest",
        some_of(&names),
        source.display()
    );
    Ok(())
}

/// Refuses the file or folder `from` if Git ignores it, or a folder on the way to it.
pub(super) fn refuse_ignored_source(directory: &Path, from: &str) -> Result<()> {
    // The read that follows names a missing file.
    let Ok(source) = directory.join(from).canonicalize() else { return Ok(()) };
    let directory: PathBuf = directory.join(".").canonicalize()?;
    let top = source.ancestors().find(|it| *it == directory).or(source.parent()).unwrap_or(&source);
    ensure!(
        kept_from(top, &source)?.contains(&source),
        "Git ignores {from:?}, and such files often hold keys: store keys as secrets, name a copy \
         that Git does not ignore, or write `gitignored: store` beside `from` in a manifest"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_rules_count_up_to_the_root_of_the_repository() {
        let top = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = top.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write(".gitignore", "*.py");
        write("project/.git/info/exclude", "notes");
        write("project/.gitignore", "\u{feff}.env*\r\n/app/venv/\r\n");
        write("project/app/.gitignore", "!.env.example");
        for name in [".env", ".env.example", "bot.py", "notes", "venv/a", "venv/b"] {
            write(&format!("project/app/{name}"), "");
        }
        let names = ignored(&top.path().join("project/app")).unwrap();
        assert_eq!(names.join(" "), r#"".env" "notes" "venv""#);
    }
}
