//! Lost, replaced and erased HOMEs, and backups.

pub(crate) mod accept_home;
pub(crate) mod backups;
pub(crate) mod note_backup;
pub(super) mod note_newer_states;
pub(super) mod note_writes;
pub(crate) mod purge_home;
pub(super) mod replace_home;
pub(crate) mod report_homes_lost;
pub(super) mod set_copy_lists;
