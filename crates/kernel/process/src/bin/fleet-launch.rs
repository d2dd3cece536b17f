//! `fleet-launch`: forks itself for each agent and for each command beside an agent, and confines
//! the copy. `fleet-init` starts this program, never a person.
//!
//! The daemon also starts the program, with an argument, to thaw agents after the daemon's death.
#![forbid(unsafe_code)]

use std::{
    env,
    io::{Error, Write, stderr},
    process::ExitCode,
};

use fleet_process::{THAW, serve, thaw_at_the_end};

fn main() -> ExitCode {
    let ended = match env::args_os().nth(1) {
        None => serve(),
        Some(argument) if argument == THAW => thaw_at_the_end(),
        Some(argument) => Err(Error::other(format!(
            "the argument {argument:?} is for another version of this program: restart the daemon"
        ))),
    };
    ended.unwrap_or_else(|error| {
        // Ignore a failed write, because a panic would hide the exit code.
        let _ = writeln!(stderr(), "fleet-launch: {error}");
        ExitCode::FAILURE
    })
}
