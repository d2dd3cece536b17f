//! Compares a large file with its copy on several cores.
//!
//! The kernel does not say which blocks of a file have changed, so a round reads all of them while
//! the agent stands still. The agent's cores are free meanwhile.

use std::{fs::File, num::NonZeroUsize, ops::Range, sync::LazyLock, thread};

use crate::{
    FileError, SourceError,
    blocks::{Block, BlockReader, Hash, block_bytes, to_usize},
    hashes::Hashes,
    outbox::{ChangedFile, Outbox},
    unsynced::WriteBack,
};

/// Size from which a file is worth more threads, in bytes.
const LARGE_BYTES: u64 = 4 << 20;
/// Number of bytes that one thread reads between two checks of the time.
const SHARE_BYTES: u64 = 64 << 20;
/// Maximum number of threads. The memory is too slow for more.
const THREADS_MAX: usize = 4;

static THREADS: LazyLock<u64> = LazyLock::new(|| {
    thread::available_parallelism().map_or(1, NonZeroUsize::get).min(THREADS_MAX) as u64
});

/// Blocks without their data. Runs of zeros have no hash.
type Outline = Vec<(Range<u64>, Option<Hash>)>;

/// Returns whether a file of `size` bytes is large, and its copy consists mostly of data.
pub(crate) fn fits(known: &Hashes, size: u64) -> bool {
    size >= LARGE_BYTES && known.len() as u64 * block_bytes(size) >= size / 2
}

fn outline(file: &File, path: &[u8], block: u64, part: Range<u64>) -> Result<Outline, FileError> {
    let mut blocks: Outline = Vec::new();
    BlockReader::default().read_part::<FileError>(file, path, block, part, &mut |it| {
        blocks.push((it.offset..it.offset + it.bytes, it.content.map(|(_, hash)| hash)));
        Ok(())
    })?;
    Ok(blocks)
}

/// Reads a `window` of a file in equal shares, each on a thread.
fn outline_together(
    file: &File,
    path: &[u8],
    block: u64,
    window: Range<u64>,
) -> Result<Outline, FileError> {
    let share: u64 = (window.end - window.start).div_ceil(*THREADS).next_multiple_of(block);
    let read = |start: u64| outline(file, path, block, start..window.end.min(start + share));
    thread::scope(|scope| {
        let spawn =
            |start| (start, thread::Builder::new().spawn_scoped(scope, move || read(start)));
        let others: Vec<_> = window.clone().step_by(to_usize(share)).skip(1).map(spawn).collect();
        let mut blocks: Outline = read(window.start)?;
        for (start, other) in others {
            blocks.extend(other.map_or_else(|_| read(start), |it| it.join().expect("no panic"))?);
        }
        Ok(blocks)
    })
}

/// Sends the blocks that differ from the `known` ones, and returns the hashes of all blocks.
pub(crate) fn send(
    mut write_back: WriteBack<'_>,
    known: &Hashes,
    changed: &mut ChangedFile,
    outbox: &mut Outbox<'_>,
) -> Result<Hashes, SourceError> {
    let file: &File = write_back.file;
    let path: Vec<u8> = changed.header.path.clone();
    let size: u64 = changed.header.size;
    let block: u64 = block_bytes(size);
    let mut known = known.compare(size);
    let mut hashes = Hashes::default();
    let mut reader = BlockReader::default();
    let window: u64 = SHARE_BYTES * *THREADS;
    for start in (0..size).step_by(to_usize(window)) {
        outbox.check_time()?;
        for (part, hash) in outline_together(file, &path, block, start..size.min(start + window))? {
            let content: Option<(&[u8], Hash)> = hash.map(|hash| (&[][..], hash));
            let seen = Block { offset: part.start, bytes: part.end - part.start, content };
            if known.is_same(&seen) {
                hashes.push(&seen, size);
                continue;
            }
            write_back.reach(part.start);
            // The second read counts, because a running agent may have changed the block again.
            reader.read_part(file, &path, block, part, &mut |again| {
                hashes.push(&again, size);
                outbox.put_block(changed, &again)
            })?;
        }
    }
    hashes.shrink_to_fit();
    Ok(hashes)
}
