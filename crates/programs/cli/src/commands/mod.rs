//! The commands. Each noun has a file with its arguments and its behaviour.
//!
//! Read `token.rs` first, which is the shortest complete example.

pub mod access;
pub mod agent;
mod allowed_hosts;
pub mod audit;
pub mod backup;
pub mod bounds;
mod browser;
pub mod budgets;
pub mod change;
pub mod conversation;
pub mod domain;
pub mod events;
pub mod failover;
pub mod fleet;
mod hosting;
pub mod idle;
pub mod knowledge;
mod last_loss;
#[cfg(feature = "server")]
pub mod machine;
pub mod manifest;
pub mod manual;
#[cfg(feature = "server")]
mod manual_tables;
pub mod mcp;
pub mod models;
pub mod node;
pub mod notify;
pub mod placement;
pub mod plain_secret;
pub mod port;
mod purge;
pub mod rebalance;
mod routes;
pub mod schedule;
pub mod secret;
mod secret_import;
mod secret_value;
pub mod skill;
pub mod status;
pub mod task;
pub mod token;
pub mod top;
pub mod upgrade;
pub mod usage;
pub mod web;

use std::process::ExitCode;

use anyhow::Result;
pub use fleet_manifest::runtimes;

/// Carries out `version`.
pub fn version() -> Result<ExitCode> {
    println!("fleet-cluster {}", crate::VERSION);
    Ok(ExitCode::SUCCESS)
}

/// Carries out `completion`.
pub fn completion(shell: clap_complete::Shell, mut root: clap::Command) -> Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "fleet-cluster", &mut script);
    print!("{}", String::from_utf8(script)?);
    Ok(ExitCode::SUCCESS)
}
