//! Tests that are too slow for every run. `scripts/test --long` runs them.

mod attachments;
mod backup_faults;
mod backup_servers;
mod backups;
mod balance;
mod benchmarks;
mod certificates;
mod delegation;
pub mod hosting;
mod many_agents;
mod models;
pub mod moving_in;
mod overview;
mod page;
mod parity;
pub mod programs;
mod resting_gateways;
mod sticky;
mod stolen;
mod upgrade;
mod webhooks;
