//! Finds out how much room the changes in a journal will take in the copy.
//!
//! A complete journal must be applied to its end, so all its changes are admitted together.

use std::{collections::BTreeMap, path::Path};

use fleet_proto::home::{Change, change};

use super::{HomeStore, StoreError};
use crate::{
    Skip,
    attributes::{Attributes, Kind, safe_mode},
    error::At,
    room::{Admitted, SMALL_BYTES, on_disk},
    tree::{Seen, Tree},
    writer::data_bytes,
};

/// All changes of one path.
#[derive(Debug, Default)]
struct Changed {
    /// Kind, permissions and time of the last change.
    kind: change::Kind,
    mode: u32,
    modified_ns: i64,
    /// Largest size of the file, and the size of all content that was sent, in bytes.
    size: u64,
    data: u64,
    /// True if any change has content or holes.
    has_blocks: bool,
}

impl Changed {
    /// Returns the room that the changes take if the path has `present` now, in bytes.
    fn bytes(&self, present: Option<Attributes>, becomes_point: bool) -> u64 {
        let Some(file) = present.filter(|it| it.kind == Kind::File) else {
            let is_new: bool = present.is_none() && self.kind != change::Kind::Removed;
            return on_disk(self.data.min(self.size), is_new.into());
        };
        let wanted: (u64, u32, i64) =
            (self.size, safe_mode(Kind::File, self.mode), self.modified_ns);
        let is_written: bool = self.has_blocks
            || self.kind == change::Kind::File
                && wanted != (file.size, file.mode, file.modified_ns);
        let added: u64 = self.data.min(self.size.saturating_sub(file.stored));
        // The writer replaces a file that a point shares by a copy of the whole file.
        let is_copied: bool = is_written && (becomes_point || file.links > 1);
        added + if is_copied { on_disk(file.stored, 1) } else { 0 }
    }
}

/// The paths that a journal changes.
#[derive(Debug, Default)]
pub(crate) struct Growth(BTreeMap<Vec<u8>, Changed>);

impl Growth {
    pub(crate) fn add(&mut self, change: &Change) {
        let changed: &mut Changed = self.0.entry(change.path.clone()).or_default();
        changed.kind = change.kind();
        changed.mode = change.mode;
        changed.modified_ns = change.modified_ns;
        changed.size = changed.size.max(change.size);
        changed.data += data_bytes(change);
        changed.has_blocks |= !change.blocks.is_empty();
    }

    /// Admits the changes of the state in `basis`. `becomes_point` says that a point will share all
    /// its files by then. Returns none for changes that free at least the little room they take.
    pub(crate) fn admit(
        &self,
        store: &HomeStore,
        basis: &Path,
        becomes_point: bool,
    ) -> Result<Option<Admitted>, StoreError> {
        let tree: Tree = Tree::new(basis).at(basis)?;
        let mut bytes: u64 = 0;
        for (path, changed) in &self.0 {
            let present: Option<Attributes> =
                match tree.look(path, &Skip::default()).at_inner(path)? {
                    Some(Seen::Entry(about)) => Some(about),
                    _ => None,
                };
            bytes += changed.bytes(present, becomes_point);
        }
        match store.room().admit(store.purpose, bytes) {
            Err(_) if !becomes_point && bytes <= SMALL_BYTES.min(self.freed(&tree)?) => Ok(None),
            admitted => Ok(Some(admitted?)),
        }
    }

    /// Returns whether the changes take about their own size in `basis`, so that they may be
    /// applied long after their admission.
    pub(crate) fn is_in_place(&self, basis: &Path) -> Result<bool, StoreError> {
        let tree: Tree = Tree::new(basis).at(basis)?;
        for (path, _) in self.0.iter().filter(|(_, it)| it.kind == change::Kind::File) {
            let seen: Option<Seen<'_>> = tree.look(path, &Skip::default()).at_inner(path)?;
            if matches!(seen, Some(Seen::Entry(it)) if it.kind == Kind::File && it.links > 1) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the size of the removed files that no point shares, in bytes.
    fn freed(&self, tree: &Tree) -> Result<u64, StoreError> {
        let mut bytes: u64 = 0;
        for (path, _) in self.0.iter().filter(|(_, it)| it.kind == change::Kind::Removed) {
            tree.walk_from::<StoreError>(path, &Skip::default(), &mut |_, seen| {
                if let Seen::Entry(about @ Attributes { links: 1, .. }) = seen {
                    bytes += about.stored;
                }
                Ok(())
            })?;
        }
        Ok(bytes)
    }
}
