//! Tells a disk from a file system in memory.

use std::{io, path::Path};

/// Returns whether a directory is on a file system that the kernel keeps in memory.
///
/// # Errors
/// When the directory cannot be read.
pub fn is_in_memory(path: &Path) -> io::Result<bool> {
    /// Types of file systems, as in `statfs(2)`.
    const TMPFS: u64 = 0x0102_1994;
    const RAMFS: u64 = 0x8584_58f6;
    let kind = rustix::fs::statfs(path)?.f_type;
    Ok([TMPFS, RAMFS].into_iter().any(|memory| u64::try_from(kind) == Ok(memory)))
}
