//! Measures the folder of a conversation, and brings it back below its limit.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use walkdir::WalkDir;

/// Least size that a file or a folder counts with, because each costs the copies of HOME memory.
const ENTRY_BYTES_MIN: u64 = 16 << 10;
/// Most names in a path below the folder.
const DEPTH_MAX: usize = 16;
/// Longest path below the folder, in bytes.
const PATH_BYTES_MAX: usize = 512;
/// Size that a deeper or longer path counts with. It exceeds every limit.
const TOO_LARGE: u64 = 1 << 32;

/// A folder, as it was before a command.
pub(super) struct Folder {
    path: PathBuf,
    before: BTreeMap<PathBuf, u64>,
    limit_bytes: u64,
}

/// Lists the paths below a folder with their sizes, each folder before its content.
fn sizes(folder: &Path) -> impl Iterator<Item = (PathBuf, u64)> + use<> {
    let longest: usize = folder.as_os_str().len() + 1 + PATH_BYTES_MAX;
    let entries = WalkDir::new(folder).min_depth(1).max_depth(DEPTH_MAX + 1);
    // The command may remove an entry meanwhile, but cannot make one unreadable.
    entries.into_iter().flatten().map(move |entry| {
        let is_odd: bool = entry.depth() > DEPTH_MAX || entry.path().as_os_str().len() > longest;
        let file = entry.metadata().ok().filter(|it| it.is_file());
        let bytes: u64 = if is_odd { TOO_LARGE } else { file.map_or(0, |it| it.len()) };
        (entry.into_path(), bytes.clamp(ENTRY_BYTES_MIN, TOO_LARGE))
    })
}

impl Folder {
    /// A folder that exceeds `limit_bytes` already may keep its size, so that a command can tidy it.
    pub(super) fn new(path: &Path, limit_bytes: u64) -> Self {
        let before: BTreeMap<_, _> = sizes(path).filter(|it| it.1 < TOO_LARGE).collect();
        Self { path: path.into(), limit_bytes: limit_bytes.max(before.values().sum()), before }
    }

    pub(super) fn is_overfull(&self) -> bool {
        sizes(&self.path).map(|it| it.1).sum::<u64>() > self.limit_bytes
    }

    /// Removes all that the command has created or enlarged. The command must have ended.
    pub(super) fn remove_growth(&self) -> io::Result<()> {
        let has_grown = |(path, bytes): &(PathBuf, u64)| self.before.get(path) < Some(bytes);
        for (path, _) in Vec::from_iter(sizes(&self.path).filter(has_grown)) {
            match fs::symlink_metadata(&path) {
                Ok(about) if about.is_dir() => fs::remove_dir_all(&path)?,
                Ok(_) => fs::remove_file(&path)?,
                // The entry has gone with its folder.
                Err(_) => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_growth_of_an_overfull_folder_goes() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes| fs::write(dir.path().join(name), vec![0; bytes]).unwrap();
        write("kept", 100_000);
        write("grown", 1);
        let folder = Folder::new(dir.path(), 50_000);
        assert!(!folder.is_overfull(), "a command may tidy a full folder");
        write("grown", 20_000);
        write("new", 0);
        assert!(folder.is_overfull());
        folder.remove_growth().unwrap();
        assert_eq!(Vec::from_iter(sizes(dir.path())), [(dir.path().join("kept"), 100_000)]);
    }

    #[test]
    fn a_deep_or_long_path_exceeds_every_limit() {
        for path in ["a/".repeat(DEPTH_MAX + 1), format!("{}/", "a".repeat(200)).repeat(3)] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join(path)).unwrap();
            // A power cut can leave such a path.
            let folder = Folder::new(dir.path(), u32::MAX.into());
            assert!(folder.is_overfull());
            folder.remove_growth().unwrap();
            assert!(!folder.is_overfull());
        }
    }
}
