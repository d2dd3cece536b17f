//! Plans, applies and exports manifests, as a client of the public API.
//!
//! The command line runs this crate with the user's connection, and `ManifestService` runs it with
//! its caller's identity. Every step passes the gate, so this crate checks no rights. It reads no
//! file and no variable: its user supplies the texts, and a [`format::Folder`] with their files.
//!
//! Read [`format`](mod@format) first, then [`plan`], [`apply`] and [`export`]. The commands that
//! edit a single definition share [`words`], [`keys`], [`schedule`] and [`older_leader`].
#![forbid(unsafe_code)]

pub mod apply;
pub mod export;
pub mod format;
pub mod keys;
pub mod older_leader;
pub mod plan;
mod refusal;
pub mod runtimes;
pub mod schedule;
mod session;
pub mod words;

pub use refusal::Refusal;
pub use session::{Note, Session};
