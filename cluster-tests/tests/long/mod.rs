//! Tests that are too slow for every run. `scripts/gate` runs them.

mod allowed_hosts;
mod attachments;
mod backup_faults;
mod backup_servers;
mod backup_tls;
mod backups;
mod benchmarks;
mod certificates;
mod delegation;
mod domain;
pub mod hosting;
mod many_agents;
mod models;
pub mod moving_in;
mod new_owner;
mod overview;
mod own_programs;
mod page;
mod parity;
pub mod programs;
mod resting_gateways;
mod sleeping_bot;
mod sticky;
mod stolen;
mod upgrade;
mod webhooks;
mod witness;
