//! The loop that gives agents their new definitions.
//!
//! `changes.rs` is the loop. `host_view.rs` says which agents take new settings while they run.

pub(super) mod changes;
pub(super) mod host_view;
