//! Watches and shares what all agents of a node have in common: disks, ports, logs and processor
//! time.
//!
//! Each file has one job. Read `start_queue/` first, which decides when an agent
//! may start. This folder imports no other folder.
//!
//! - `disk.rs` tells whether the disks accept writes, and `home_usage.rs` how fast HOMEs grow.
//! - `foreign_files.rs` finds out whether other programs have filled a disk.
//! - `port_watcher.rs` finds free ports, and `reserved_ports.rs` keeps the kernel from using them.
//! - `separation.rs` keeps agents from the listeners of other fleets.
//! - `log_watch.rs` searches the logs of agents, and `log_cleanup.rs` removes old ones.
//! - `file_events.rs` wakes a task when a log or a configuration changes.
//! - `crash_history.rs` remembers crashes when the daemon restarts.
//! - `calls.rs` counts the calls for which a stop waits, and `sockets.rs` the public WebSockets.
//! - `secret_files.rs` writes the secrets of agents.
//! - `file_sets.rs` keeps the files that owners state, and `home_files.rs` writes them into HOMEs.
//! - `task_files.rs` keeps the inputs, folders and results of tasks.
//! - `leader.rs` calls the leader through any voter.
//! - `log_times.rs` notes when logs grew, and `log_masks.rs` which secrets they may hold.
//! - `rest.rs` drives the table of rest, and `memory.rs` knows how much memory is left.
//! - `trimming.rs` moves the memory of resting agents to swap, within `swap_budget.rs`.

pub(crate) mod builds;
pub(crate) mod calls;
pub(crate) mod crash_history;
pub mod disk;
pub(crate) mod file_events;
pub(crate) mod file_sets;
pub(crate) mod foreign_files;
pub(crate) mod home_files;
pub(crate) mod home_usage;
pub(crate) mod leader;
pub(crate) mod log_cleanup;
pub(crate) mod log_masks;
pub(crate) mod log_times;
pub(crate) mod log_watch;
pub mod memory;
pub(crate) mod port_watcher;
pub mod reserved_ports;
pub(crate) mod rest;
pub(crate) mod secret_files;
pub(crate) mod separation;
pub(crate) mod sockets;
pub(crate) mod start_queue;
pub(crate) mod swap_budget;
pub mod task_files;
pub(crate) mod task_logs;
pub(crate) mod trimming;

/// Pause between two visits to an agent for which nothing has reported a change.
pub(crate) const FULL_PASS_PAUSE: std::time::Duration = std::time::Duration::from_secs(60);
