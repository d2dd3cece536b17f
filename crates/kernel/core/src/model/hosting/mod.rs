//! Bots, routes to models, budgets, usage, the bounds of fleets, and the domain.

pub(super) mod bot;
pub(super) mod bounds;
pub(super) mod models;
pub(super) mod prices;
pub(super) mod provisioning;
pub(super) mod quota;
pub(super) mod route_options;
pub(super) mod site;
pub(super) mod tally;
pub(super) mod tenancy;
pub(super) mod usage;
