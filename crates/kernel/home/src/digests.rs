//! Digests of files and of whole trees. Labels store them, so their definition never changes.
//!
//! The digest of a tree is the sum of those of its entries, so that a round updates it without a
//! walk. It covers paths, sizes, contents and the targets of links, but no attributes.

use std::{
    collections::HashMap,
    fs::File,
    thread::sleep,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use rustix::fs::{Advice, OFlags, fadvise, fstat};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::{
    FileError, attributes::Attributes, blocks::BlockReader, error::At, hashes::Hashes, tree::Tree,
};

/// Time of reading after which a slow reader pauses, and that pause as a multiple of the time.
const STRETCH: Duration = Duration::from_millis(5);
const PAUSE_PER_READ: u32 = 19;

#[expect(clippy::cast_possible_truncation, reason = "half of the hash is enough against accidents")]
pub(crate) fn mix(bytes: &[u8], seed: u64) -> u64 {
    XxHash3_128::oneshot_with_seed(seed, bytes) as u64
}

/// Returns the share of an entry in the digest of its tree. Only files have a size.
pub(crate) fn of_entry(path: &[u8], size: u64, content: u64) -> u64 {
    mix(path, mix(&size.to_le_bytes(), content))
}

/// The digests of files. Each holds while the file's inode, size and times stay the same.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Digests(pub(crate) HashMap<u64, u64>);

fn version(about: &Attributes) -> u64 {
    let numbers =
        [about.size.to_le_bytes(), about.modified_ns.to_le_bytes(), about.changed_ns.to_le_bytes()];
    mix(numbers.as_flattened(), about.inode)
}

impl Digests {
    pub(crate) fn of(&self, about: &Attributes) -> Option<u64> {
        self.0.get(&version(about)).copied()
    }

    pub(crate) fn add(&mut self, about: &Attributes, digest: u64) {
        self.0.insert(version(about), digest);
    }
}

/// The speed at which a node reads files back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Somebody waits for the result.
    Full,
    /// The node reads for a twentieth of the time, and from the disk instead of the kernel's cache.
    Slow,
}

/// Computes the digests of files.
pub(crate) struct Reader {
    blocks: BlockReader,
    pace: Pace,
    resumed: Instant,
    began_ns: i64,
}

impl Reader {
    pub(crate) fn new(pace: Pace, now: SystemTime) -> Self {
        let began_ns =
            now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().try_into().unwrap_or(0);
        Self { blocks: BlockReader::default(), pace, resumed: Instant::now(), began_ns }
    }

    /// Returns whether a file had been unchanged for some nanoseconds when the reading began.
    pub(crate) fn has_rested(&self, about: &Attributes, for_ns: i64) -> bool {
        about.changed_ns.saturating_add(for_ns) < self.began_ns
    }

    /// Returns the digest of a file, and whether `about` still describes the file.
    pub(crate) fn read(
        &mut self,
        tree: &Tree,
        path: &[u8],
        about: &Attributes,
    ) -> Result<(u64, bool), FileError> {
        let file = File::from(tree.open(path, OFlags::RDONLY).at_inner(path)?);
        let is_slow = self.pace == Pace::Slow;
        // A failure of the advice only means that the cache answers.
        let uncache = || is_slow && fadvise(&file, 0, None, Advice::DontNeed).is_ok();
        uncache();
        let mut hashes = Hashes::default();
        self.blocks.read::<FileError>(&file, path, about.size, &mut |block| {
            hashes.push(&block, about.size);
            if is_slow && self.resumed.elapsed() >= STRETCH {
                sleep(self.resumed.elapsed() * PAUSE_PER_READ);
                self.resumed = Instant::now();
            }
            Ok(())
        })?;
        uncache();
        let after = Attributes::new(&fstat(&file).at_inner(path)?);
        Ok((hashes.digest(), version(&after) == version(about)))
    }
}
