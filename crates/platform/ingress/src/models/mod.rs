//! The entry through which the agents of this node call models, `http://127.0.0.1:7403/models/`.
//!
//! An agent shows a key that opens only this entry. The entry replaces that key by the provider's,
//! passes the call on, counts the tokens in the answer, and refuses calls beyond a budget.
//!
//! Read `entry.rs` first, which answers a call.
//!
//! - `listener.rs` accepts the connections of agents, and leaves tasks and MCP to `http_api`.
//! - `formats.rs` knows the paths and headers of the three formats.
//! - `buffer.rs` holds a request, `request.rs` reads its model, and `budgets.rs` admits the call.
//! - `target.rs` lists the routes and models for a call, and `fallback.rs` tries them in order.
//! - `upstream.rs` connects to providers.
//! - `attempt.rs` passes an answer on, `mask.rs` removes the key, and `answer.rs` builds errors.
//! - `faults.rs` judges errors, and `failures/` turns runs of errors into pauses and problems.
//! - `meter.rs` counts a call, with `scanner.rs`, `figures.rs` and `estimate.rs`.
//! - `actions/` logs the tools that an answer asks for.
//! - `counters.rs` sums the counts up until the leader has them.
//! - `guest_share.rs` says whether a guest of a bot has used too much.
//! - `plain.rs` serves the routes to other APIs, below `/routes/`.
//! - `tools/` carries out the tools of bots, at `/bot/mcp`.
//! - `embeddings.rs` gets vectors for their searches, whose faults `search_warnings.rs` reports.
//! - `service.rs` receives the routes from the leader, and reports `tcp_problems.rs`, too.
//! - `trial.rs` tries a key and a model with a short call of its own.
//! - `gateway_trial.rs` then lets a bot take two turns.
//! - `history.rs` shortens the requests of bots, and `shutdowns.rs` asks when their models end.
//! - `contexts.rs` learns how much text a bot's model takes, also from an `overflow.rs`.
//! - `causes.rs` remembers a full context or a spent budget, for the error of the agent's turn.
//!
//! This folder may import `http_api` and the folders before it.

mod actions;
mod answer;
mod attempt;
mod budgets;
mod buffer;
mod causes;
mod contexts;
mod counters;
mod embeddings;
mod entry;
mod estimate;
mod failures;
mod fallback;
mod faults;
mod figures;
mod formats;
mod gateway_trial;
mod guest_share;
mod history;
mod listener;
mod mask;
mod meter;
mod overflow;
mod plain;
mod reached;
mod request;
mod scanner;
mod search_warnings;
mod service;
mod shutdowns;
mod target;
mod tcp_problems;
mod tools;
mod trial;
mod upstream;

pub use entry::Entry;
pub use listener::{Listening, bind, listen};
pub use tcp_problems::TcpProblems;
pub use trial::try_model;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Body = http_body_util::combinators::UnsyncBoxBody<hyper::body::Bytes, Error>;

/// Distance from the port of the API to the port of the entry.
pub const PORT_OFFSET: u16 = 3;
