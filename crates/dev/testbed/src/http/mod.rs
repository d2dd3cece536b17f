//! HTTP on loopback: a [`Client`] calls the listeners of nodes, and a [`Server`] stands in for a
//! provider of models or for the port of an agent.

mod client;
mod server;

pub use client::{Answer, Client};
pub use server::Server;

use http_body_util::BodyExt;
use hyper::body::{Bytes, Incoming};

async fn text_of(body: Incoming) -> String {
    let bytes: Bytes = body.collect().await.expect("a whole body").to_bytes();
    String::from_utf8_lossy(&bytes).into_owned()
}
