//! Visits all files below a directory, however deep they are, and measures the disk space they use.

use std::{
    collections::HashSet,
    fs, io,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::Path,
};

use nix::{errno::Errno, libc};
use walkdir::cursor::Cursor;

/// Unit of `st_blocks`, whatever the file system's own block size is. See `stat(2)`.
pub(crate) const BLOCK_BYTES: u64 = 512;
/// Minimum size that a file counts for, in bytes.
pub(crate) const FILE_BYTES: u64 = 4_096;

/// Maximum depth that [`walk`] follows. Each level holds a file descriptor, of which a process
/// usually has 1,024.
const DEPTH_MAX: usize = 512;

/// Calls `each` for `root` and for everything below it on the same file system. The contents of a
/// directory come before the directory. Errors of reading, and errors that `each` returns, are
/// passed to `each` as well.
///
/// Files can be nested deeper than the kernel's limit for paths (`PATH_MAX`), and any user who can
/// write there can cause that. The path that `each` receives then begins at a file descriptor in
/// `/proc/self/fd`. This works for up to [`DEPTH_MAX`] levels.
///
/// # Errors
/// The first error that `each` returns for an error.
pub fn walk(
    root: &Path,
    each: &mut dyn FnMut(io::Result<&Path>) -> io::Result<()>,
) -> io::Result<()> {
    let walker = Cursor::builder().max_depth(DEPTH_MAX).contents_first(true);
    let mut cursor: Cursor = walker.same_file_system(true).build(root);
    while let Some(found) = cursor.next() {
        let visited = found.map_err(io::Error::from).and_then(|found| {
            let entry = found.dir_entry();
            if entry.depth() == DEPTH_MAX && entry.file_type().is_dir() {
                return Err(Errno::ENAMETOOLONG.into());
            }
            let is_long: bool = entry.path().as_os_str().len() >= libc::PATH_MAX as usize;
            match found.parent().filter(|_| is_long) {
                Some(parent) => {
                    let parent: String = format!("/proc/self/fd/{}", parent.as_raw_fd());
                    each(Ok(&Path::new(&parent).join(entry.file_name())))
                }
                None => each(Ok(entry.path())),
            }
        });
        visited.or_else(|error| each(Err(error)))?;
    }
    Ok(())
}

fn is_too_deep(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidFilename
}

/// Returns the disk space that the files below `directory` use on its file system, in bytes.
///
/// Each file counts for at least 4 KiB, because a file system can run out of files before it runs
/// out of space. Files that disappear meanwhile or cannot be read count for nothing. Returns `None`
/// if some files are nested too deep to be counted.
pub fn disk_usage(directory: &Path) -> Option<u64> {
    let (mut bytes, mut linked) = (0, HashSet::new());
    let counted = walk(directory, &mut |path| match path {
        Ok(path) => {
            let about = fs::symlink_metadata(path)?;
            // A file with several names counts once.
            if about.is_dir() || about.nlink() < 2 || linked.insert(about.ino()) {
                bytes += (about.blocks() * BLOCK_BYTES).max(FILE_BYTES);
            }
            Ok(())
        }
        Err(error) if is_too_deep(&error) => Err(error),
        Err(_) => Ok(()),
    });
    counted.ok().map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn counts_what_lies_below_and_follows_no_link() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let empty = disk_usage(dir.path()).unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/b"), vec![1; 1 << 20]).unwrap();
        fs::write(elsewhere.path().join("c"), vec![1; 1 << 20]).unwrap();
        symlink(elsewhere.path(), dir.path().join("link")).unwrap();
        fs::hard_link(dir.path().join("a/b"), dir.path().join("another")).unwrap();
        let more = disk_usage(dir.path()).unwrap() - empty;
        assert!((1 << 20..(1 << 20) + 65_536).contains(&more), "{more}");
        let deep = dir.path().join("d/".repeat(96));
        fs::create_dir_all(&deep).unwrap();
        let empty = disk_usage(dir.path()).unwrap();
        fs::write(deep.join("deep"), vec![1; 1 << 20]).unwrap();
        assert!(disk_usage(dir.path()).unwrap() - empty >= 1 << 20);
        assert_eq!(disk_usage(&dir.path().join("nothing")), Some(0));
    }

    /// Creates nested directories whose path is longer than the kernel allows, by moving the
    /// existing ones into a new directory again and again. The innermost directory contains a file.
    fn bury(directory: &Path, levels: usize) {
        let name = "d".repeat(200);
        fs::create_dir(directory.join(&name)).unwrap();
        fs::write(directory.join(&name).join("deep"), vec![1; 1 << 20]).unwrap();
        for _ in 1..levels {
            fs::create_dir(directory.join("next")).unwrap();
            fs::rename(directory.join(&name), directory.join("next").join(&name)).unwrap();
            fs::rename(directory.join("next"), directory.join(&name)).unwrap();
        }
    }

    #[test]
    fn deep_directories_are_counted_up_to_a_limit() {
        let dir = tempfile::tempdir().unwrap();
        bury(dir.path(), DEPTH_MAX + 1);
        assert_eq!(disk_usage(dir.path()), None);
        let dir = tempfile::tempdir().unwrap();
        bury(dir.path(), 50);
        assert!(disk_usage(dir.path()).unwrap() >= 1 << 20);
        let mut found = Vec::new();
        walk(dir.path(), &mut |path| {
            let path = path?;
            fs::symlink_metadata(path)?;
            found.push(path.file_name().unwrap().to_owned());
            Ok(())
        })
        .unwrap();
        assert_eq!(found.len(), 52, "a file, the directories and what they are in");
        assert_eq!(found[0], "deep");
    }
}
