//! The loops that keep HOMEs safe.
//!
//! - `copies/` decides which nodes keep copies of the HOMEs.
//! - `lists.rs` stores which keepers have every acknowledged write.
//! - `backups/` makes backups to the target.

pub mod backups;
pub(super) mod builds;
pub mod copies;
pub(super) mod lists;
