//! The loops that keep HOMEs safe.
//!
//! - `copies/` decides which nodes keep copies of the HOMEs.
//! - `uncopied.rs` records which agents acknowledge without a copy.
//! - `backups/` makes backups to the target.

pub mod backups;
pub mod copies;
pub(super) mod uncopied;
