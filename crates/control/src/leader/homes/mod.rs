//! The loops that keep HOMEs safe.
//!
//! - `copies/` decides which nodes keep copies of the HOMEs.
//! - `lists.rs` stores which keepers have every acknowledged write.
//! - `uncopied.rs` records acknowledgements without a copy for nodes that store no lists.
//! - `backups/` makes backups to the target.

pub mod backups;
pub mod copies;
pub(super) mod lists;
pub(super) mod uncopied;
