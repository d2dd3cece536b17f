//! Everything at once: `cargo xtask chaos --customers --soak`.
//!
//! Beside the customers, `work` gives `tasks`, `changes`, `writes` and `backups` a thread each.
//! They check that nothing acknowledged is lost. Between faults, the run samples the daemons'
//! `levels`. `day` uses the same work for a bad day, with `edits` of bots and faults of its own.
//! A worse day adds `pairs` of faults, `refunds`, `rows` and a `crowd` of further agents.

mod backups;
mod changes;
mod crowd;
mod day;
mod desk;
mod edits;
mod levels;
mod pairs;
mod refunds;
mod rows;
mod samples;
mod schedule;
mod tasks;
mod wear;
mod work;
mod writes;

pub use self::{day::run_bad_day, work::Soak};
