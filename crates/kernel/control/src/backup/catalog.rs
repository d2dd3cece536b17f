//! The list of the HOMEs in a backup, stored as `homes.json`.
//!
//! A catalog names the newest stored state of every HOME. If a backup could not store a HOME, the
//! entry of the previous catalog stays. So the latest backup alone restores the cluster, and the
//! retention, which spares the snapshots of all entries, never removes the last backup of a HOME.

use std::collections::{BTreeMap, BTreeSet};

use fleet_proto::host::Point;
use serde::{Deserialize, Serialize};

/// Number of the format that this build writes. It reads no later format.
const FORMAT: u32 = 1;

/// The HOMEs in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    format: u32,
    /// The HOMEs by `FLEET/AGENT`.
    pub homes: BTreeMap<String, Entry>,
    /// The agents whose HOMEs this backup could not store, each with the reason.
    pub failed: BTreeMap<String, String>,
}

/// A state of a HOME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Id of the snapshot that has the files, in `/homes/FLEET/AGENT`.
    pub snapshot: String,
    /// Unix user id of the agent. A later agent of the same name has a higher id.
    pub uid: u32,
    /// Generation under which the agent last used the HOME.
    pub generation: u64,
    /// Time at which the agent had this HOME, in milliseconds since 1970.
    pub time_ms: u64,
    /// Size of all files, in bytes.
    pub bytes: u64,
}

impl Entry {
    /// Returns the entry for a state in a snapshot.
    pub(crate) fn new(snapshot: &str, state: &Point) -> Self {
        let Point { uid, generation, at_ms, bytes, .. } = *state;
        Self { snapshot: snapshot.into(), uid, generation, time_ms: at_ms, bytes }
    }

    /// Returns the state in the form that nodes use.
    pub fn state(&self) -> Point {
        let Self { uid, generation, time_ms, bytes, .. } = *self;
        Point { name: String::new(), uid, generation, at_ms: time_ms, bytes, is_replaced: false }
    }
}

impl Default for Catalog {
    fn default() -> Self {
        Self { format: FORMAT, homes: BTreeMap::new(), failed: BTreeMap::new() }
    }
}

impl Catalog {
    /// Reads a catalog.
    ///
    /// # Errors
    /// The reason, in words, why the bytes are no catalog of a known format.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, String> {
        let invalid = |error| format!("the list of HOMEs in the backup is not valid: {error}");
        let value: serde_json::Value = serde_json::from_slice(json).map_err(invalid)?;
        if value["format"].as_u64().is_some_and(|format| format > FORMAT.into()) {
            return Err("a later version wrote the backup: install that version here first".into());
        }
        serde_json::from_value(value).map_err(invalid)
    }

    /// Returns the content of the file.
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("plain values have a JSON form")
    }

    /// Adds a state, unless the catalog has a newer one.
    ///
    /// A state that `is_current` comes from a HOME in use, so no clock can make it the older one.
    pub(crate) fn add(&mut self, name: &str, entry: Entry, is_current: bool) {
        let rank = |it: &Entry| (it.uid, it.generation, it.time_ms);
        if is_current || self.homes.get(name).is_none_or(|known| rank(known) <= rank(&entry)) {
            self.homes.insert(name.into(), entry);
        }
    }

    /// Returns the ids of the snapshots that have the files.
    pub(crate) fn snapshots(&self) -> BTreeSet<&str> {
        self.homes.values().map(|entry| entry.snapshot.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A catalog of format 1. Every later build must read it.
    const STORED: &str = r#"{
  "format": 1,
  "homes": {
    "shop/support": {
      "snapshot": "a1",
      "uid": 2000001,
      "generation": 3,
      "time_ms": 50,
      "bytes": 6
    }
  },
  "failed": {
    "shop/sales": "n2 is full"
  }
}"#;

    #[test]
    fn the_stored_form_stays_what_it_is() {
        assert_eq!(Catalog::parse(STORED.as_bytes()).unwrap().to_json(), STORED);
        assert!(Catalog::parse(br#"{"format": 2}"#).unwrap_err().contains("later version"));
    }

    #[test]
    fn an_old_copy_does_not_replace_a_newer_backup() {
        let mut catalog = Catalog::parse(STORED.as_bytes()).unwrap();
        let known = catalog.homes["shop/support"].clone();
        let older = Entry { snapshot: "b2".into(), time_ms: 40, ..known.clone() };
        catalog.add("shop/support", older.clone(), false);
        assert_eq!(catalog.snapshots(), ["a1"].into());
        catalog.add("shop/support", Entry { snapshot: "c3".into(), ..known }, false);
        assert_eq!(catalog.snapshots(), ["c3"].into(), "an equal state frees the old snapshot");
        catalog.add("shop/support", older, true);
        assert_eq!(catalog.snapshots(), ["b2"].into());
    }
}
