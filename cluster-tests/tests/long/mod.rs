//! Tests that are too slow for every run. `scripts/test --long` runs them.

mod backup_servers;
mod backups;
mod delegation;
mod many_agents;
mod moving_in;
mod sticky;
mod upgrade;
mod webhooks;
