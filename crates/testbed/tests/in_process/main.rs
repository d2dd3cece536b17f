//! The one program that holds all tests in one process, so that cargo links the tests once.
#![allow(clippy::unwrap_used, reason = "a test may")]

mod api;
mod bad_input;
mod bills;
mod bounds;
mod callers;
mod delegation;
mod fencing;
mod grants;
mod harness;
mod health;
mod http_api;
mod model_counts;
mod models;
mod moves;
mod owners;
mod routes;
mod schedules;
mod sealing_key;
mod stored_webhooks;
mod tasks;
mod webhooks;
