//! Decides how an agent is configured, started and probed.
//!
//! A runtime is a kind of agent, which a TOML file defines. Read `definition.rs` first, then
//! `registry.rs`, which loads the definitions. `launch_plan.rs` combines the definition with the
//! assignment of one agent: `template.rs` fills in the variables, and `config_merge.rs` merges the
//! configurations. `versions.rs` finds the installed versions of a runtime. `own_place.rs` lists
//! the variables that an agent cannot set itself. `idle.rs` says how agents doze and sleep.
//! `runner.rs` makes agents of command-line programs. `tuning.rs` lists the changes to a runtime's
//! program on which the cluster relies.
//!
//! Four files concern the configuration. `config_ports.rs` puts the agent's ports into it,
//! `own_settings.rs` keeps the keys that the agent wrote, `directives.rs` reads the keys that are
//! meant for the cluster, and `channels.rs` finds chat services and their states.
//!
//! `schema/` finds the keys and the files that a runtime would refuse or ignore.
//! `owners.rs` says how the host links accounts and admits persons. `bots` maps the key `bot`.
//! `history.rs` says how the host asks for stored conversations, and `backlog.rs` how the host
//! asks a chat service for waiting messages.
//!
//! `conversation.rs` describes requests to an agent, and `reply.rs` reads the answers.
//! `turn_events.rs` finds the thinking and the calls of tools in them.
//! `expansion.rs` checks all texts of a definition before any agent needs them.
//! `slow_starts.rs` gives agents the time that they state for their starts, and `stopping.rs`
//! the signal and the time for their stops. `own_probes.rs` reads the probes that agents state,
//! `expand.rs` fills references in their variables, and `device_groups.rs` finds their groups.
#![forbid(unsafe_code)]

pub mod backlog;
pub mod bots;
mod build_plan;
mod channel_delivery;
pub mod channel_log;
pub mod channels;
pub mod config_format;
pub mod config_merge;
pub(crate) mod config_ports;
pub mod conversation;
pub mod definition;
mod device_groups;
pub mod directives;
pub mod expand;
mod expansion;
pub mod history;
pub mod idle;
pub mod import;
pub mod launch_plan;
pub mod masking;
pub mod models;
pub mod outline;
pub mod own_place;
mod own_probes;
pub mod own_settings;
pub mod owners;
mod proxy;
mod references;
pub mod registry;
pub mod reply;
mod runner;
pub mod schema;
mod slow_starts;
pub mod stopping;
pub mod template;
pub mod tuning;
pub mod turn_events;
pub mod version_source;
pub mod versions;

pub use registry::Runtimes;
