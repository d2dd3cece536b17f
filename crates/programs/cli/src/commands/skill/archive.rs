//! Reads a skill from a ZIP archive in memory. No path of the archive ever reaches the disk.

use std::io::{Cursor, Read as _};

use anyhow::{Context as _, Result, ensure};
use fleet_proto::v1::File;
use zip::ZipArchive;

use super::folder::{Announced, Folder};

const DAMAGED: &str = "the archive of the skill is damaged";

/// Returns the path of an entry below a folder of a repository; none if the entry is elsewhere.
///
/// GitHub puts the repository into one more folder, whose name has the commit.
fn below<'a>(name: &'a str, folder: &str) -> Option<&'a str> {
    let (_, path) = name.split_once('/')?;
    if folder.is_empty() { Some(path) } else { path.strip_prefix(folder)?.strip_prefix('/') }
}

/// Returns the files of an archive, or only those in `folder` if the archive has a repository.
pub(super) fn unpack(bytes: &[u8], folder: Option<&str>) -> Result<Folder> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).context(DAMAGED)?;
    // Another program could show a reviewer the other one of the two files.
    ensure!(!archive.has_duplicate_names(), "{DAMAGED}: it has a path twice");
    let mut announced = Announced::default();
    let mut wanted: Vec<(usize, String)> = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index_raw(index).context(DAMAGED)?;
        let name = entry.name().context(DAMAGED)?;
        let Some(path) = folder.map_or(Some(&*name), |folder| below(&name, folder)) else {
            continue;
        };
        ensure!(
            !entry.is_symlink(),
            "the skill has the link {path:.100}: ask its author to put a copy in its place"
        );
        if !name.ends_with('/') {
            let path: &str = path.trim_start_matches("./");
            announced.add(path, entry.size())?;
            wanted.push((index, path.into()));
        }
    }
    let mut files: Vec<File> = Vec::new();
    for (index, path) in wanted {
        let entry = archive.by_index(index).with_context(|| format!("{DAMAGED} at {path}"))?;
        let executable: bool = entry.unix_mode().is_some_and(|mode| mode & 0o100 != 0);
        let size: u64 = entry.size();
        let mut content: Vec<u8> = Vec::new();
        let read = entry.take(size + 1).read_to_end(&mut content);
        read.with_context(|| format!("{DAMAGED} at {path}"))?;
        ensure!(
            content.len() as u64 == size,
            "{DAMAGED} at {path}: the file does not have the stated {size} bytes"
        );
        files.push(File { path, content, once: false, executable });
    }
    Folder::new(files)
}
