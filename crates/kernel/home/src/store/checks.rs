//! Reads copies and HOMEs back, and compares them with their stored digests.

use std::time::SystemTime;

use rustix::io::Errno;

use super::{CopyLabel, HomeStore, OpenState, StoreError, Work, labels};
use crate::{
    Digests, FileError, Pace, Skip,
    attributes::Kind,
    digests::{Reader, mix, of_entry},
    error::At,
    index::MAPPED_NS,
    tree::Tree,
};

/// File with the digests of the HOME's files.
pub(super) const DIGESTS: &str = "digests.json";
/// Time in which a further change may leave the times of a file as they are, in nanoseconds.
const TICK_NS: i64 = 20_000_000;

/// Returns whether the kernel blames the disk or the file system for an error.
fn is_damage(error: &FileError) -> bool {
    matches!(Errno::from_io_error(&error.source), Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG))
}

impl HomeStore {
    /// Returns the digest of a state. Reads only the files that `known` lacks, and adds them.
    fn read_state(&self, state: &str, known: &mut Digests, pace: Pace) -> Result<u64, FileError> {
        let directory = self.state_path(state);
        let tree = Tree::new(&directory).at(&directory)?;
        let mut reader = Reader::new(pace, SystemTime::now());
        let mut sum = 0_u64;
        tree.walk::<FileError>(&Skip::default(), &mut |path, about| {
            let (size, content) = match (about.kind, known.of(about)) {
                (Kind::File, Some(content)) => (about.size, content),
                (Kind::File, None) => {
                    let (content, is_unchanged) = reader.read(&tree, path, about)?;
                    if is_unchanged && reader.has_rested(about, TICK_NS) {
                        known.add(about, content);
                    }
                    (about.size, content)
                }
                (Kind::Link, _) => (0, mix(&tree.target(path).at_inner(path)?, 0)),
                _ => (0, 0),
            };
            sum = sum.wrapping_add(of_entry(path, size, content));
            Ok(())
        })?;
        Ok(sum)
    }

    /// Reads the copy while its updates go on, so that [`HomeStore::check_copy`] has little to
    /// read.
    pub fn read_ahead(&self, pace: Pace) -> Digests {
        let mut known = Digests::default();
        // An update may remove a file meanwhile. The check finds real errors again.
        let _ = self
            .read_state("copy", &mut known, pace)
            .or_else(|_| self.read_state("copy", &mut known, pace));
        known
    }

    /// Returns whether the copy is sound; none if there is no copy with a digest.
    ///
    /// A damaged copy forgets its `base`, so that its next round compares and repairs all files.
    pub fn check_copy(&self, known: &mut Digests) -> Result<Option<bool>, StoreError> {
        if !self.has_copy() {
            return Ok(None);
        }
        let work = Work::start(self)?;
        let Some(label) = self.copy_label().filter(|it| it.digest.is_some()) else {
            return Ok(None);
        };
        let is_sound = match self.read_state("copy", known, Pace::Full) {
            Err(error) if is_damage(&error) => false,
            digest => label.digest == Some(digest?),
        };
        if label.is_damaged == is_sound {
            work.label_copy(&CopyLabel { base: 0, is_damaged: !is_sound, ..label })?;
        }
        Ok(Some(is_sound))
    }

    /// Returns the digest that the copy or a point had while it was sound.
    fn sound_digest(&self, state: &str) -> Option<u64> {
        match state {
            "copy" => self.copy_label()?.digest,
            _ => self.point_label(state)?.digest,
        }
    }

    /// Reads a state back, and fails with [`StoreError::Damaged`] if it differs from its digest.
    pub fn check_state(&self, open: &OpenState) -> Result<(), StoreError> {
        let state = &open.point.name;
        let Some(sound) = self.sound_digest(state) else { return Ok(()) };
        if self.read_state(state, &mut Digests::default(), Pace::Full)? == sound {
            return Ok(());
        }
        Err(StoreError::Damaged { state: state.clone() })
    }

    /// Returns the digest for the receiver of a point whose files gave the digest `sent`.
    ///
    /// A damaged point passes its sound digest on, so that the receiver finds the damage, too.
    pub fn digest_to_pass(&self, open: &OpenState, sent: u64) -> u64 {
        let sound = self.point_label(&open.point.name).and_then(|it| it.digest);
        sound.filter(|it| *it != sent && self.check_state(open).is_err()).unwrap_or(sent)
    }

    /// Returns the digests that the last check of the HOME has stored for this `line`.
    ///
    /// They end with the line, because a power cut can keep a write and lose the file's new times.
    pub fn stored_digests(&self, line: u64) -> Digests {
        let stored: Option<(u64, Digests)> = labels::read(&self.path(DIGESTS));
        stored.filter(|it| it.0 == line).unwrap_or_default().1
    }

    /// Reads the files of the HOME that have rested until `now`, and stores their digests. Returns
    /// the first file that has changed without a write.
    pub fn check_home(
        &self,
        skip: &Skip,
        line: u64,
        now: SystemTime,
    ) -> Result<Option<String>, StoreError> {
        let stored = self.stored_digests(line);
        let tree = Tree::new(&self.home).at(&self.home)?;
        let mut reader = Reader::new(Pace::Slow, now);
        let mut digests = Digests::default();
        let mut damaged = None;
        tree.walk::<FileError>(skip, &mut |path, about| {
            if about.kind != Kind::File || !reader.has_rested(about, MAPPED_NS) {
                return Ok(());
            }
            let found = match reader.read(&tree, path, about) {
                Ok((digest, true)) => Some(digest),
                Err(error) if is_damage(&error) => None,
                // The agent has changed the file meanwhile.
                _ => return Ok(()),
            };
            let sound = stored.of(about).or(found);
            sound.into_iter().for_each(|digest| digests.add(about, digest));
            if found.is_none() || found != sound {
                damaged.get_or_insert_with(|| String::from_utf8_lossy(path).into_owned());
            }
            Ok(())
        })?;
        if digests.0 != stored.0 {
            let path = self.path(DIGESTS);
            labels::write(&path, &(line, digests)).at(&path)?;
        }
        Ok(damaged)
    }
}
