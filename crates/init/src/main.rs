//! `fleet-init` starts the agents of one class on one node and keeps them running while the daemon
//! is away.
//!
//! It is PID 1 of the PID namespace in which these agents run. `fleet-guard` starts it, never a
//! person.
//!
//! Usage: `fleet-init SOCKET`
//!
//! Standard input is a pipe whose other end the guard holds. `fleet-init` prints `ready` on its
//! standard output as soon as the daemon may connect to SOCKET. The library of this crate defines
//! the messages on that socket.
#![deny(unsafe_code)]

mod init;
mod launcher;
mod scheduling;

use std::{fmt::Display, io, process::ExitCode};

use fleet_init::journal::{self, Priority};

/// Logs a warning.
fn say(what: impl Display) {
    journal::log("fleet-init", Priority::Warning, what);
}

fn main() -> ExitCode {
    let result = match std::env::args_os().nth(1) {
        Some(socket) => init::run(socket.as_ref()),
        None => Err(io::Error::other("usage: fleet-init SOCKET")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            journal::log("fleet-init", Priority::Error, error);
            ExitCode::FAILURE
        }
    }
}
