//! Conversions between messages and plain values.
//!
//! [`storage`] converts to and from the disk format, [`api`] to and from the public API, and
//! [`host`] to and from the messages of the agent hosts.

mod allowed_hosts;
pub mod api;
pub mod bot_tools;
pub mod bots;
pub mod bounds;
pub mod build;
pub mod change;
pub mod compressed_files;
pub mod condition;
mod config_text;
pub mod files;
pub mod health;
pub mod host;
pub mod hosting;
pub mod models;
mod open_ports;
mod pending;
pub mod placement;
pub mod route_options;
mod same_fields;
pub mod setup;
pub mod storage;
pub mod tasks;
pub mod tell;
pub mod usage;
mod webhooks;
