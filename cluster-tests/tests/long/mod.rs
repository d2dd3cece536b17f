//! Tests that are too slow for every run. `scripts/test --long` runs them.

mod backup_servers;
mod backups;
mod certificates;
mod delegation;
mod many_agents;
mod models;
mod moving_in;
mod overview;
mod page;
mod programs;
mod resting_gateways;
mod sticky;
mod upgrade;
mod webhooks;
