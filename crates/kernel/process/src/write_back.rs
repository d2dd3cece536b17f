//! Starts to write a part of a file to its disk.

use std::{fs::File, ops::Range, os::fd::AsRawFd};

/// Starts to write the changed pages in a `part` of a file, and does not wait for them. Only a
/// later sync makes them safe, and reports errors.
#[allow(unsafe_code, reason = "no library offers sync_file_range")]
pub fn start_write_back(file: &File, part: Range<u64>) {
    let bytes: u64 = part.end.saturating_sub(part.start);
    // A length of 0 would mean the rest of the file.
    let (Ok(offset), Ok(bytes @ 1..)) = (i64::try_from(part.start), i64::try_from(bytes)) else {
        return;
    };
    // SAFETY: the call takes only numbers, and `file` keeps its descriptor open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}
