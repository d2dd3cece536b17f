//! `fleet-runner`: the main process of a command-line agent. It runs a program for each message.
//!
//! ```text
//! fleet-runner TURN PROGRAM [ARGUMENT...]
//! fleet-runner sandbox
//! ```
//!
//! With `sandbox`, the program only runs one command for a bot's guest; see
//! [`fleet_process::run_guest_command`].
//!
//! `TURN` is a [`Turn`] as JSON. The runner listens on loopback at `PORT_BASE`, and serves callers
//! that know `FLEET_TOKEN`. `connection.rs` has the messages. `board.rs` keeps the turns that wait
//! and the results of earlier ones. One thread takes the turns in order: in `turn.rs`,
//! `sessions.rs` finds the session, `process.rs` runs the program, and `ending.rs` ends its
//! processes. `output.rs` hands the output to `events.rs` (JSON lines), `spool.rs` (the reply) and
//! `progress.rs` (news for the caller).
//!
//! The runner has no asynchronous runtime, so that an idle agent takes little memory.

mod board;
mod connection;
mod ending;
mod events;
mod output;
mod process;
mod progress;
mod sessions;
mod spool;
mod turn;

use std::{
    convert::Infallible,
    env,
    io::{Write, stderr},
    net::{Ipv4Addr, TcpListener},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
    thread,
};

use fleet_runner::{TURN_VARIABLE, Turn};

use crate::{
    board::{Board, Outcome},
    process::Program,
};

/// Environment variable with the token that callers must show.
const TOKEN: &str = "FLEET_TOKEN";

/// Writes a line to the agent's log. The log may be on a full disk, so a failed write is ignored.
fn log(line: &str) {
    let _ = writeln!(stderr(), "fleet-runner: {line}");
}

fn variable(name: &str) -> Result<String, String> {
    let value = env::var(name).ok().filter(|value| !value.is_empty());
    value.ok_or_else(|| format!("{name} is not set: only fleet-cluster starts this program"))
}

fn run() -> Result<Infallible, String> {
    let mut words = env::args().skip(1);
    let (Some(turn), Some(path)) = (words.next(), words.next()) else {
        return Err("usage: fleet-runner TURN PROGRAM [ARGUMENT...]".into());
    };
    let turn: String = env::var(TURN_VARIABLE).unwrap_or(turn);
    let turn: Turn = serde_json::from_str(&turn).map_err(|e| format!("TURN {turn:?}: {e}"))?;
    let home = PathBuf::from(variable("HOME")?);
    let program = Program { turn, path, arguments: words.collect(), home };
    let token = variable(TOKEN)?;
    let port = variable("PORT_BASE")?;
    let port: u16 = port.parse().map_err(|e| format!("PORT_BASE {port:?}: {e}"))?;
    nix::sys::prctl::set_child_subreaper(true).map_err(|e| format!("adopting orphans: {e}"))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = listener.map_err(|e| format!("listening on port {port}: {e}"))?;
    let board = Arc::new(Board::default());
    let served = board.clone();
    let accepting = thread::Builder::new().spawn(move || {
        connection::accept(&listener, &served, &token);
    });
    accepting.map_err(|e| format!("starting a thread: {e}"))?;
    log(&format!("ready to run {}", program.path));
    // The main thread takes the turns, so that a panic in a turn ends the process.
    loop {
        let job = board.next();
        let outcome: Outcome = ending::deferring_stop(|| turn::take(&program, &job))
            .map_err(|e| format!("handling SIGTERM: {e}"))?;
        // The reason may quote the message, which does not belong in the agent's log.
        let end = if outcome.text.is_ok() { "has its reply" } else { "has ended without a reply" };
        log(&format!("request {:?} {end}", job.message.request));
        board.finish(&job, outcome);
    }
}

fn main() -> ExitCode {
    if env::args_os().nth(1).is_some_and(|word| word == "sandbox") {
        return fleet_process::run_guest_command().unwrap_or_else(|error| {
            log(&format!("sandbox: {error}"));
            ExitCode::FAILURE
        });
    }
    let Err(why) = run();
    log(&why);
    ExitCode::FAILURE
}
