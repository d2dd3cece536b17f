//! Tasks, schedules and stored webhooks.

pub(super) mod schedule;
pub(super) mod streak;
pub(super) mod task;
pub(super) mod webhook;
