//! The one program that holds all tests in one process, so that cargo links the tests once.
#![allow(clippy::unwrap_used, reason = "a test may")]

mod api;
mod bad_input;
mod delegation;
mod fencing;
mod grants;
mod harness;
mod http_api;
mod models;
mod schedules;
mod tasks;
mod webhooks;
