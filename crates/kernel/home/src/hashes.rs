//! The hashes of a file's blocks. Blocks of zeros have none, so that holes take no memory.

use fleet_proto::home::KnownFile;

use crate::{
    blocks::{Block, Hash, block_bytes, hash_of_zeros},
    digests::mix,
};

/// The blocks of a file that do not consist of zeros: their numbers, in order, and their hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hashes(Vec<(u32, Hash)>);

/// Returns the number of the block at `offset` in a file of `size` bytes. The number always fits,
/// because larger files have larger blocks.
fn number(offset: u64, size: u64) -> u32 {
    u32::try_from(offset.div_ceil(block_bytes(size))).unwrap_or(u32::MAX)
}

impl Hashes {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds the next block of a file with `size` bytes.
    pub(crate) fn push(&mut self, block: &Block<'_>, size: u64) {
        if let Some((_, hash)) = block.content {
            self.0.push((number(block.offset, size), hash));
        }
    }

    /// Returns one digest for all blocks.
    pub(crate) fn digest(&self) -> u64 {
        self.0.iter().fold(0, |sum, (number, hash)| sum.wrapping_add(mix(hash, (*number).into())))
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    /// Returns a value that compares the blocks of a file with `size` bytes with these hashes.
    pub(crate) fn compare(&self, size: u64) -> Comparison<'_> {
        Comparison { rest: &self.0, size }
    }

    /// Reads the hashes in the list of another node. Returns none unless they cover the file.
    ///
    /// Release 0.7.0 lists the hashes of a few zero blocks instead of holes.
    pub(crate) fn from_known(file: &KnownFile) -> Option<Self> {
        let (holes, odd) = file.holes.as_chunks::<2>();
        let listed = if holes.is_empty() { &file.hashes } else { &file.data_hashes };
        let (listed, rest) = listed.as_chunks::<16>();
        let (mut holes, mut listed) = (holes.iter().peekable(), listed.iter());
        let (block, count) = (block_bytes(file.size), number(file.size, file.size));
        let (mut hashes, mut zeros, mut next) = (Vec::new(), None, 0);
        while next < count {
            if let Some([_, blocks]) = holes.next_if(|[first, _]| *first == next) {
                next = next.checked_add(*blocks)?;
                continue;
            }
            let hash = *listed.next()?;
            let bytes = block.min(file.size - u64::from(next) * block);
            if hash != hash_of_zeros(bytes, &mut zeros)? {
                hashes.push((next, hash));
            }
            next += 1;
        }
        let is_used_up = holes.next().is_none() && listed.next().is_none();
        hashes.shrink_to_fit();
        (next == count && is_used_up && odd.is_empty() && rest.is_empty()).then_some(Self(hashes))
    }

    /// Describes a file with `size` bytes for another node.
    pub(crate) fn to_known(&self, path: &[u8], size: u64) -> KnownFile {
        let mut file = KnownFile { path: path.into(), size, ..KnownFile::default() };
        let mut next = 0;
        for (number, hash) in &self.0 {
            if *number > next {
                file.holes.extend([next, number - next]);
            }
            file.data_hashes.extend(hash);
            next = number + 1;
        }
        let count = number(size, size);
        if count > next {
            file.holes.extend([next, count - next]);
        }
        if file.holes.is_empty() {
            file.hashes = std::mem::take(&mut file.data_hashes);
        }
        file
    }
}

/// Compares the blocks of a file, in order, with those of its copy.
pub(crate) struct Comparison<'a> {
    rest: &'a [(u32, Hash)],
    size: u64,
}

impl Comparison<'_> {
    /// Returns whether the copy has the next block. A copy that is shorter gets zeros as it grows.
    pub(crate) fn is_same(&mut self, block: &Block<'_>) -> bool {
        let end = number(block.offset + block.bytes, self.size);
        let count = self.rest.iter().take_while(|(number, _)| *number < end).count();
        let (known, rest) = self.rest.split_at(count);
        self.rest = rest;
        known.first().map(|(_, hash)| *hash) == block.content.map(|(_, hash)| hash)
    }
}
