//! Effects that only old log entries and old records need.
//!
//! A log can begin with the first entry of release 0.1.0, and each new voter applies all of it. So
//! these effects never change, although no leader proposes their commands any more.

pub(super) mod separate_fleets;
pub(super) mod set_compatibility;
pub(super) mod settings;
pub(super) mod single_change;
