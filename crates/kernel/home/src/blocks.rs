//! Reads files in blocks with hashes.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt};

use rustix::{
    fs::{SeekFrom, seek},
    io::Errno,
};
use twox_hash::XxHash3_128;

use crate::{
    error::{At, FileError},
    source::FILE_BYTES_MAX,
};

/// Smallest size of a block, in bytes. SQLite's pages have this size.
const BLOCK_BYTES_MIN: u64 = 4 << 10;
/// Maximum number of blocks of a file.
const BLOCKS_MAX: u64 = 1 << 16;
/// Number of bytes to read at once, if blocks are not larger.
pub(crate) const READ_BYTES: u64 = 256 << 10;

/// Returns the size of the blocks in which files of this size are compared.
///
/// It depends on nothing else, because two nodes compute it independently.
pub(crate) fn block_bytes(file_bytes: u64) -> u64 {
    file_bytes.div_ceil(BLOCKS_MAX).next_power_of_two().max(BLOCK_BYTES_MIN)
}

/// Hash of a block, as nodes send it.
pub(crate) type Hash = [u8; 16];

fn hash(data: &[u8]) -> Hash {
    XxHash3_128::oneshot(data).to_le_bytes()
}

/// Compares many bytes at a time, because databases fill whole files with zeros in advance.
fn is_zeros(data: &[u8]) -> bool {
    static ZEROS: [u8; 4_096] = [0; 4_096];
    data.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Returns the hash of a block of zeros; none if no file that is copied has such large blocks.
/// `last` keeps size and hash from call to call.
pub(crate) fn hash_of_zeros(bytes: u64, last: &mut Option<(u64, Hash)>) -> Option<Hash> {
    if bytes > block_bytes(FILE_BYTES_MAX) {
        return None;
    }
    if last.is_none_or(|(known, _)| known != bytes) {
        *last = Some((bytes, hash(&vec![0; to_usize(bytes)])));
    }
    last.map(|(_, hash)| hash)
}

/// A block of a file, or a run of blocks that consist of zeros.
pub(crate) struct Block<'a> {
    pub(crate) offset: u64,
    /// Size, in bytes. Only the last block of a file is smaller than the others.
    pub(crate) bytes: u64,
    /// Data and its hash; none for zeros.
    pub(crate) content: Option<(&'a [u8], Hash)>,
}

/// Reads files. It reuses its buffer.
#[derive(Default)]
pub(crate) struct BlockReader {
    buffer: Vec<u8>,
}

impl BlockReader {
    /// Passes all blocks of the first `size` bytes of a file to `visit`. If the file is shorter,
    /// zeros stand for the rest. `path` is for errors.
    pub(crate) fn read<E: From<FileError>>(
        &mut self,
        file: &File,
        path: &[u8],
        size: u64,
        visit: &mut dyn FnMut(Block<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.read_part(file, path, block_bytes(size), 0..size, visit)
    }

    /// Like [`BlockReader::read`] for a `part` that begins with a block of `block` bytes.
    pub(crate) fn read_part<E: From<FileError>>(
        &mut self,
        file: &File,
        path: &[u8],
        block: u64,
        part: Range<u64>,
        visit: &mut dyn FnMut(Block<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let size: u64 = part.end;
        let (mut offset, mut data) = (part.start, 0..0);
        while offset < size {
            if offset >= data.end {
                data = next_data(file, offset, size).at_inner(path)?;
                let hole_end = if data.is_empty() { size } else { data.start / block * block };
                if offset < hole_end {
                    visit(Block { offset, bytes: hole_end - offset, content: None })?;
                    offset = hole_end;
                }
                if data.is_empty() {
                    break;
                }
            }
            let end =
                data.end.next_multiple_of(block).min(offset + block.max(READ_BYTES)).min(size);
            self.fill(file, offset, end).at_inner(path)?;
            for part in self.buffer.chunks(to_usize(block)) {
                let data = Some(part).filter(|part| !is_zeros(part));
                let bytes = part.len() as u64;
                visit(Block { offset, bytes, content: data.map(|data| (data, hash(data))) })?;
                offset += bytes;
            }
        }
        Ok(())
    }

    /// Reads the bytes from `start` to `end` into the buffer.
    fn fill(&mut self, file: &File, start: u64, end: u64) -> io::Result<()> {
        self.buffer.resize(to_usize(end - start), 0);
        let mut filled = 0;
        while filled < self.buffer.len() {
            match file.read_at(&mut self.buffer[filled..], start + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.buffer[filled..].fill(0);
        Ok(())
    }
}

/// Returns the next part of a file that is not a hole; an empty range if only a hole follows.
pub(crate) fn next_data(file: &File, offset: u64, size: u64) -> io::Result<Range<u64>> {
    let start = match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => return Ok(size..size),
        start => start?,
    };
    let end = match seek(file, SeekFrom::Hole(start)) {
        Err(Errno::NXIO) => size,
        end => end?,
    };
    Ok(start.min(size)..end.min(size))
}

/// Converts the size of a buffer, which always fits.
pub(crate) fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
