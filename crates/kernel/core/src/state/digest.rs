//! A fingerprint of the state, so that replicas can be compared by one number.

use core::fmt::{self, Write};

use crate::{model::Record, state::State};

/// FNV-1a with 64 bits. It detects accidental differences, but gives no protection against malice.
///
/// Source: Fowler, Noll and Vo, as in draft-eastlake-fnv.
struct Fnv(u64);

/// Start value that the algorithm prescribes.
const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
/// Factor that the algorithm prescribes.
const PRIME: u64 = 0x0000_0100_0000_01b3;

impl Default for Fnv {
    fn default() -> Self {
        Self(OFFSET_BASIS)
    }
}

impl Write for Fnv {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(PRIME);
        }
        Ok(())
    }
}

impl State {
    /// Returns a fingerprint of all records. Replicas of the same release get the same number for
    /// the same state.
    pub fn digest(&self) -> u64 {
        let mut hash = Fnv::default();
        // Do not hash every event. The newest event, plus the count and first serial of each group,
        // identifies the rest.
        let last = self.events().values().next_back().cloned().map(Record::Event);
        for record in self.tables.records_but_events().chain(last) {
            write!(hash, "{record:?}").expect("hashing text cannot fail");
        }
        for kept in self.events_kept() {
            write!(hash, "{kept:?}").expect("hashing text cannot fail");
        }
        hash.0
    }
}
