//! Logs for the programs that outlive the daemon and have no logging library.

use std::{
    fmt::Display,
    io::{self, Write},
};

/// Priority of a log line, with the numbers of `sd-daemon(3)`.
#[derive(Clone, Copy, Debug)]
pub enum Priority {
    /// The program ends.
    Error = 3,
    /// The program goes on.
    Warning = 4,
}

/// Returns whether standard error leads to systemd's journal.
///
/// The variable alone does not prove that, because a process inherits the variable even if its
/// output is redirected.
fn is_journal() -> bool {
    let Ok(stream) = rustix::fs::fstat(io::stderr()) else { return false };
    let own = format!("{}:{}", stream.st_dev, stream.st_ino);
    std::env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == own)
}

/// Logs a line of `program`. Ignores errors, because a panic would end every agent.
pub fn log(program: &str, priority: Priority, what: impl Display) {
    let line = match is_journal() {
        true => format!("<{}>{what}\n", priority as u8),
        false => format!("{program}: {what}\n"),
    };
    let _ = io::stderr().write_all(line.as_bytes());
}
