//! Shared checks for the trees of all formats.

use std::collections::HashMap;

use fleet_types::limits::{NESTING_MAX, SHARED_VALUES_MAX, VALUES_MAX};

use crate::{error::Fault, node::Entry};

/// A text counts as one more value for each of these bytes.
const TEXT_BYTES: usize = 64;

/// Counts values, so that a small file cannot produce a huge tree.
pub(crate) struct Budget {
    /// Number of values read so far.
    pub values: usize,
    /// Number of values that uses of anchors have produced so far.
    shared: usize,
    /// Most values of the text.
    pub values_max: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(VALUES_MAX)
    }
}

impl Budget {
    pub fn new(values_max: usize) -> Self {
        Self { values: 0, shared: 0, values_max }
    }

    /// Adds `values` to the count.
    pub fn take(&mut self, values: usize, line: usize) -> Result<(), Fault> {
        self.values = self.values.saturating_add(values);
        let most = self.values_max;
        if self.values > most {
            let why = format!("the file has more than {most} values: use several files");
            return Err(Fault::new(why).at_line(line));
        }
        Ok(())
    }

    /// Adds the values that a use of an anchor produces.
    pub fn share(&mut self, values: usize, line: usize) -> Result<(), Fault> {
        self.shared = self.shared.saturating_add(values);
        if self.shared > SHARED_VALUES_MAX {
            let why = format!("the anchors used stand for more than {SHARED_VALUES_MAX} values");
            return Err(Fault::new(why).at_line(line));
        }
        self.take(values, line)
    }
}

/// Finds the line that a byte belongs to.
pub(crate) struct Lines(Vec<usize>);

impl Lines {
    pub fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(at, _)| at).collect())
    }

    pub fn of(&self, byte: usize) -> usize {
        1 + self.0.partition_point(|end| *end < byte)
    }
}

/// Returns the number of values that a text counts as.
pub(crate) fn weight(text: &str) -> usize {
    1 + text.len() / TEXT_BYTES
}

/// Returns the error for a value that is nested too deeply.
pub(crate) fn too_deep(line: usize) -> Fault {
    let why = format!("lists and keys are nested more than {NESTING_MAX} deep here");
    Fault::new(why).at_line(line)
}

/// Refuses values that are nested more deeply than [`NESTING_MAX`].
pub(crate) fn check_depth(depth: usize, line: usize) -> Result<(), Fault> {
    if depth > NESTING_MAX { Err(too_deep(line)) } else { Ok(()) }
}

/// Refuses duplicate keys, because one of the two values would be lost.
pub(crate) fn check_keys(entries: &[Entry]) -> Result<(), Fault> {
    let mut first: HashMap<&str, usize> = HashMap::with_capacity(entries.len());
    for Entry { key, line, .. } in entries {
        if let Some(before) = first.insert(key, *line) {
            let why = format!("{key:?} is there twice, first in line {before}: remove one");
            return Err(Fault::new(why).at_line(*line));
        }
    }
    Ok(())
}
