//! Targets for libFuzzer, which check properties of our parsers. `fuzz/run` runs the targets.
//!
//! A target includes private modules by their paths, because instrumenting whole crates such as
//! `fleet-ingress` takes longer than fuzzing them. `input.rs` describes the format of the seeds.
#![allow(dead_code, reason = "the targets use only parts of the included modules")]

mod input;
// The finder of calls is visible only in a module with this name.
#[path = "targets/provider.rs"]
mod models;
mod resources;
mod targets {
    pub mod address;
    pub mod archive;
    pub mod bot;
    pub mod document;
    pub mod history;
    pub mod json;
    pub mod manifest;
    pub mod output;
    pub mod package;
    pub mod pdf;
    pub mod secret;
    pub mod webhook;
}

use std::sync::LazyLock;

use input::Input;
// The included modules find each other at the root of their crate.
use targets::document::readers::{documents, passages, tables, word};
use targets::output::{board, events, output, process, progress, spool};

/// Panics if a parser breaks a property. Returns none for an input that the parser refuses.
type Check = fn(&Input) -> Option<()>;

/// The checks of the target that `FUZZ_TARGET` names.
static CHECKS: LazyLock<&[Check]> =
    LazyLock::new(|| match std::env::var("FUZZ_TARGET").as_deref() {
        Ok("address") => targets::address::CHECKS,
        Ok("archive") => targets::archive::CHECKS,
        Ok("bot") => targets::bot::CHECKS,
        Ok("document") => targets::document::CHECKS,
        Ok("history") => targets::history::CHECKS,
        Ok("json") => targets::json::CHECKS,
        Ok("manifest") => targets::manifest::CHECKS,
        Ok("output") => targets::output::CHECKS,
        Ok("package") => targets::package::CHECKS,
        Ok("pdf") => targets::pdf::CHECKS,
        Ok("provider") => models::CHECKS,
        Ok("secret") => targets::secret::CHECKS,
        Ok("webhook") => targets::webhook::CHECKS,
        other => panic!("FUZZ_TARGET is {other:?}: run fuzz/run"),
    });

/// Runs one input of the fuzzer, and panics for a find.
pub fn run(bytes: &[u8]) {
    // These tables do not count towards the memory of the first input.
    fleet_proto::json::pool();
    LazyLock::force(&targets::bot::RUNTIMES);
    if let Some(input) = Input::new(bytes) {
        resources::bounded(input.bytes.len(), || CHECKS[input.check % CHECKS.len()](&input));
    }
}
