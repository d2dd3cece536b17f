//! The one program that holds all cluster tests, so that cargo links the tests once.
//!
//! `cargo xtask test FILTER` builds the programs under test and runs the tests as root.
#![allow(clippy::unwrap_used, reason = "a test may")]

mod access;
mod acknowledgements;
mod adoption;
mod agents;
mod allowed_hosts;
mod api;
mod at_most_once;
mod backup;
mod backup_checks;
mod backup_target;
mod bad_input;
mod bills;
mod build_tree;
mod builds;
mod change;
mod classes;
mod cli;
mod clients;
mod command_agents;
mod contract;
mod conversations;
mod copy_waits;
mod customers;
mod descent;
mod domain;
mod elections;
mod entries;
#[path = "../../crates/dev/testbed/tests/in_process/every_method.rs"]
mod every_method;
mod exec;
mod explain;
mod exports;
mod failover;
mod files;
mod first_bot;
mod freezing;
mod grants;
mod guard;
mod half_dead;
mod homes;
mod homes_follow;
mod host_names;
mod idle;
mod import;
mod input;
mod isolation;
mod joining;
mod large_homes;
mod limits;
mod linearizability;
mod links;
mod live;
mod long;
mod machines;
mod manifests;
mod mass_failure;
mod mistakes;
mod model_libraries;
mod model_port;
mod models;
mod moves;
mod nanobot;
mod network;
mod notifications;
mod openclaw;
mod openclaw_freezes;
mod outcomes;
mod overview;
mod owners;
mod page;
mod paused;
mod phone;
mod placement;
mod plain_routes;
mod provisioning;
mod recipes;
mod recovery;
mod replacements;
mod resting;
mod resting_bots;
mod restore;
mod rolling;
mod room;
mod runtimes;
mod sandbox;
mod scenes;
mod scripts;
mod secrets;
mod separation;
mod servers;
mod serving;
mod setup_command;
mod shutdown;
mod sick_machines;
mod signs;
mod silent_providers;
mod sockets;
mod start_order;
mod stolen;
mod stops;
mod stored_data;
mod support;
mod task_commands;
mod tasks;
mod tcp_routes;
mod tuning;
mod turn_events;
mod upgrade;
mod upgrade_check;
mod versions;
mod voters;
mod waits;
mod web_channels;
mod webhooks;
mod whole_copies;

use std::fs;

#[test]
fn every_file_of_tests_is_compiled() {
    let folder = cluster_tests::checkout("cluster-tests/tests");
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let line = format!("mod {name};");
        let listed = include_str!("main.rs").lines().any(|own| own == line);
        assert!(listed || name == "main", "add `{line}` to cluster-tests/tests/main.rs");
    }
}
