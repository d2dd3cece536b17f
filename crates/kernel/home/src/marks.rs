//! Paths in a HOME that may differ from the copy.

use std::collections::BTreeMap;

use crate::index::Name;

/// Maximum size of the marks of one HOME, in bytes. A walk through HOME replaces more.
const BYTES_MAX: usize = 8 << 20;
/// Assumed size of a mark without its path, in bytes.
const MARK_BYTES: usize = 64;

/// Reason to look at a path. The default asks only for a comparison of the attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    /// True if the content of a file may have changed, whatever its times say.
    pub(crate) is_written: bool,
    /// True if another directory may stand at the path, with other content.
    pub(crate) is_replaced: bool,
}

impl Mark {
    pub(crate) const WRITTEN: Self = Self { is_written: true, is_replaced: false };
}

/// The marked paths of one HOME.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks {
    paths: BTreeMap<Name, Mark>,
    bytes: usize,
    /// True if changes may lack a mark, so that only a walk through HOME finds them.
    pub(crate) needs_walk: bool,
}

impl Marks {
    /// Marks a path that an event names. An agent can cause any number of events, so these marks
    /// have a limit.
    pub(crate) fn add_limited(&mut self, path: impl AsRef<[u8]> + Into<Name>, mark: Mark) {
        if self.bytes < BYTES_MAX {
            self.add(path, mark);
        } else {
            self.needs_walk = true;
        }
    }

    /// Marks a path. Pass the index's [`Name`] where there is one, so that the path is not copied.
    pub(crate) fn add(&mut self, path: impl AsRef<[u8]> + Into<Name>, mark: Mark) {
        if let Some(known) = self.paths.get_mut(path.as_ref()) {
            known.is_written |= mark.is_written;
            known.is_replaced |= mark.is_replaced;
        } else {
            self.bytes += path.as_ref().len() + MARK_BYTES;
            self.paths.insert(path.into(), mark);
        }
    }

    /// Returns the name of a marked path.
    pub(crate) fn name(&self, path: &[u8]) -> Option<&Name> {
        self.paths.get_key_value(path).map(|(name, _)| name)
    }

    /// Takes over the marked paths of `other`.
    pub(crate) fn add_all(&mut self, other: Self) {
        other.paths.into_iter().for_each(|(path, mark)| self.add(path, mark));
    }

    /// Adds the marks that events have caused.
    pub(crate) fn add_events(&mut self, events: &Self) {
        self.needs_walk |= events.needs_walk;
        for (path, mark) in &events.paths {
            self.add_limited(path.clone(), *mark);
        }
    }

    /// Returns all marks. A directory comes before its content.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Mark)> {
        self.paths.iter().map(|(path, mark)| (&**path, *mark))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty() && !self.needs_walk
    }
}
