//! Services that every process of the product needs: configuration, clocks, logging and a watchdog.
#![deny(unsafe_code)]

mod accept;
mod backoff;
pub mod clock;
mod config;
mod file_system;
pub mod held_back;
pub mod journal;
pub mod priority;
pub mod shares;
pub mod stop_signal;
pub mod task;
pub mod telemetry;
mod timers;
pub mod watchdog;

pub use accept::next_connection;
pub use backoff::Backoff;
pub use config::{Config, ConfigError, LogFormat, OnShutdown, SwapUse, Webhooks};
pub use file_system::is_in_memory;
pub use task::spawn;
pub use timers::Timers;

/// Number of the release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
