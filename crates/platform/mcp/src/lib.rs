//! Offers the cluster to agents and assistants as tools of the Model Context Protocol.
//!
//! The tools are a client of the public API, which checks all rights. They keep no state between
//! two requests, so any node can answer.
//!
//! Read `catalog.rs` first, which lists the tools and says who gets them.
//!
//! - `delegating.rs` has the tools that hand work to agents.
//! - `results.rs` shows replies and result files in parts that fit a model's context.
//! - `looking.rs` has the tools that show the cluster to an operator's assistant.
//! - `server.rs` speaks the protocol, over HTTP and over standard input and output.
//! - [`tasks`] makes the calls about tasks, also for the HTTP entry of a node.
#![forbid(unsafe_code)]

/// Calls a method through `Client::call` or `Client::change`. Each attempt takes a copy of the
/// request.
macro_rules! call {
    ($client:ident.$kind:ident, $service:ident::$method:ident, $request:ident) => {
        $client.$kind(|link| {
            let request = Clone::clone(&$request);
            async move { $service::new(link).$method(request).await }
        })
    };
}

mod catalog;
mod delegating;
mod looking;
mod results;
mod server;
pub mod tasks;

pub use catalog::Audience;
pub use server::{Tools, widen_accept};
