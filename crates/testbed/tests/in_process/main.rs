//! The one program that holds all tests in one process, so that cargo links the tests once.
#![allow(clippy::unwrap_used, reason = "a test may")]

mod api;
mod bad_input;
mod balance;
mod bills;
mod bounds;
mod bursts;
mod callers;
mod chat_clients;
mod days;
mod delegation;
mod entry_sizes;
mod fencing;
mod grants;
mod harness;
mod healing;
mod health;
mod http_api;
mod http_tasks;
mod model_counts;
mod models;
mod moves;
mod outages;
mod owners;
mod queues;
mod routes;
mod schedules;
mod sealing_key;
mod signs;
mod stored_webhooks;
mod task_files;
mod task_filters;
mod tasks;
mod webhooks;
