//! The rules for HOMEs, their replacement, and backups.

pub(super) mod backups;
pub(super) mod home;
pub(super) mod replacement;
