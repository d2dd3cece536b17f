//! Runs a cluster in the process of a test, with scripted hosts and a paused clock.
//!
//! Each node is the real daemon without its agent host: gate, API, Raft on RocksDB, the leader's
//! loops and all listeners, on ports of loopback. A test begins with [`run`].
//!
//! In reading order:
//!
//! - `time`: the paused clock, which advances only when nothing else can happen.
//! - [`http`]: a client for the HTTP listeners, and a server that stands in for others.
//! - `script`: the behaviour of agents.
//! - `network`: a network in memory, for the random worlds.
//! - `host`: the scripted host.
//! - `ports` and `node`: start one node.
//! - `cluster`: forms the cluster.
//! - `calls`: the calls that many tests make.
//! - [`worlds`]: searches for faults in random clusters, whose links break and whose machines die.
//!
//! Functions panic when they fail, unless they return a `Result`.
#![deny(unsafe_code)]

mod calls;
mod cluster;
mod host;
pub mod http;
mod network;
mod node;
mod ports;
mod script;
mod time;
pub mod worlds;

pub use calls::{agent_name, agent_request, task_request};
pub use cluster::{Testbed, run, run_undecided, run_with};
pub use host::Sickness;
pub use node::Node;
pub use script::{Defect, Message, Outcome};
pub use time::{jump, reset_calendar, skip_calendar, within};
