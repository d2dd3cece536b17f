//! Decides how an agent is configured, started and probed.
//!
//! A runtime is a kind of agent, which a TOML file defines. Read `definition.rs` first, then
//! `registry.rs`, which loads the definitions. `launch_plan.rs` combines the definition with the
//! assignment of one agent: `template.rs` fills in the variables, and `config_merge.rs` merges the
//! configurations. `versions.rs` finds the installed versions of a runtime. `own_place.rs` lists
//! the variables that an agent cannot set itself.
//!
//! This folder imports no other folder of the crate.

pub mod config_merge;
pub mod conversation;
pub mod definition;
pub mod import;
pub(crate) mod launch_plan;
pub mod own_place;
pub mod registry;
pub(crate) mod template;
pub(crate) mod versions;

pub use registry::Runtimes;
