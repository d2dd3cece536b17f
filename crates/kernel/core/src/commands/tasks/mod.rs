//! Tasks, schedules and stored webhooks.
//!
//! Read `submit_tasks.rs` first.

pub(super) mod approvals;
pub(super) mod delegation;
pub(super) mod end_telling;
pub(crate) mod schedules;
pub(crate) mod steer_tasks;
pub(crate) mod submit_tasks;
pub(super) mod waits;
pub(crate) mod webhooks;
