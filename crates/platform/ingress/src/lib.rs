//! The HTTP listeners of a node, for agents and for callers outside the cluster.
//!
//! The listeners reach their node only through [`Backend`], so they need no agent host and no Raft.
//!
//! # How to read the crate
//!
//! A file may import only from its own folder and from folders that stand before it in this list:
//!
//! - `backend`: everything that the listeners need from their node.
//! - [`http_api`]: tasks, chat and MCP over HTTP, for agents and for the holders of grants.
//! - `proxy`: the HTTP proxy for agents with `allowed_hosts`.
//! - [`models`]: passes the calls of agents on to providers of models.
//! - [`webhooks`]: passes requests from outside the cluster on to agents.
#![forbid(unsafe_code)]

mod backend;
pub mod http_api;
pub mod models;
mod proxy;
pub mod webhooks;

pub use backend::{Backend, BookUsage, Connection, KeyHolder, Outbound};
