//! Fleets that belong to other people: their bounds, bots and usage, and the domain.

pub(super) mod authority;
pub(super) mod bounds;
pub(super) mod edit_bot;
pub(super) mod host_names;
pub(super) mod lives;
mod provisioning;
pub(super) mod purge_fleet;
pub(super) mod record_erasure;
pub(super) mod record_protection;
pub(crate) mod record_usage;
pub(super) mod shares;
pub(super) mod site;
pub(super) mod suspension;
