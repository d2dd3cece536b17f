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
//!
//! `fleet-init hold GUARD_DIR CGROUP` starts no agents. It holds the control group that systemd
//! delegates to the agents, which then stands for the daemon's setting CGROUP; see `delegation.rs`.
#![deny(unsafe_code)]

mod init;
mod launcher;
mod scheduling;

use std::{ffi::OsString, fmt::Display, io, path::Path, process::ExitCode};

use fleet_init::{
    delegation::Delegation,
    journal::{self, Priority},
};

/// Logs a warning.
fn say(what: impl Display) {
    journal::log("fleet-init", Priority::Warning, what);
}

/// Keeps the control group of this process in existence for the agents. Returns only an error.
fn hold(guard_dir: &Path, replaces: &str) -> io::Result<()> {
    Delegation::announce(guard_dir, replaces)?;
    sd_notify::notify(&[sd_notify::NotifyState::Ready])?;
    loop {
        std::thread::park();
    }
}

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    let result = match args.as_slice() {
        [verb, guard_dir, replaces] if verb == "hold" => {
            hold(guard_dir.as_ref(), &replaces.to_string_lossy())
        }
        [socket] => init::run(socket.as_ref()),
        _ => Err(io::Error::other("usage: fleet-init SOCKET")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            journal::log("fleet-init", Priority::Error, error);
            ExitCode::FAILURE
        }
    }
}
