//! Replaces small files with secrets or state. Only their owner can read them, and no reader sees
//! one half-written, because the data goes to a temporary file, which is then renamed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// Writes `bytes` to `path` with mode 0600, and returns once the disk has them.
///
/// A power cut before that leaves either the old file or the new one.
///
/// # Errors
/// When the directory is missing or not writable, or the disk is full.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, File::sync_all)?;
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Like [`write()`], but does not wait for the disk. A power cut can leave an old or empty file.
pub fn write_unsynced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, |_| Ok(()))
}

fn replace(path: &Path, bytes: &[u8], sync: fn(&File) -> io::Result<()>) -> io::Result<()> {
    let temporary = path.with_extension("new");
    match fs::remove_file(&temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| sync(&file));
    written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        // The disk may be full, and the incomplete file takes the space that was left.
        let _ = fs::remove_file(&temporary);
    })
}
