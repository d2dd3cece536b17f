//! Reads every text that users write: manifests, agents' configuration, settings, runtime
//! definitions and tokens.
//!
//! [`Text`] reads a file and decodes its characters. The modules [`yaml`], [`json`] and [`toml`]
//! each turn a text into a tree of [`Node`]s, which know their lines. [`Document::decode`] fills a
//! Rust type from the tree, so that every format follows the same rules and names the same places.
#![forbid(unsafe_code)]

pub mod amount;
mod build;
mod config;
mod decode;
pub mod dotenv;
mod error;
pub mod escape;
pub mod guess;
pub mod json;
mod node;
mod scalar;
mod source;
pub mod toml;
pub mod words;
pub mod yaml;
pub mod yaml_writer;

pub use config::config;
pub use decode::from_json;
pub use error::{Fault, TextError};
pub use node::{Content, Document, Entry, Node};
pub use source::Text;
