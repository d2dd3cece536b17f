//! Logs to standard error, as text for people and the journal, or as JSON for log collectors.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::IsTerminal,
    panic::PanicHookInfo,
};

use nix::{
    sys::resource::{Resource, setrlimit},
    unistd::alarm,
};
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

use crate::{LogFormat, journal};

/// Maximum time in seconds that logging a panic may delay the end of the process, because the log
/// may hang.
const LAST_WORDS_SECONDS: u32 = 1;

/// Checks a log filter.
///
/// # Errors
/// When the filter does not parse, or names no level. The parser takes a misspelt level
/// for the name of a part of the program, and then nothing else is logged.
pub fn check(filter: &str) -> Result<(), String> {
    let parsed = EnvFilter::try_new(filter).map(drop);
    parsed.map_err(|error| error.to_string())?;
    let is_level = |word: &str| word.contains('=') || word.trim().parse::<LevelFilter>().is_ok();
    if filter.split(',').any(is_level) { Ok(()) } else { Err("no level is in it".into()) }
}

/// Starts logging at `level` (a `tracing` filter, e.g. `info` or `info,openraft=error`). A filter
/// that does not parse means `info`.
///
/// A line that cannot be written is lost and has no other effect, because standard error may be a
/// pipe without a reader or a file on a full disk.
pub fn start(level: &str, format: LogFormat) {
    let filter = EnvFilter::try_new(level).unwrap_or_else(|_| EnvFilter::new("info"));
    // This module dumps each message that arrives after Raft has stopped. The daemon logs the
    // reason for the stop by itself.
    let filter = filter.add_directive("openraft::raft::raft_inner=off".parse().expect("a filter"));
    // The library for MCP writes several lines for each request, with words of the caller in them.
    let filter = filter.add_directive("rmcp=off".parse().expect("a filter"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Otherwise the subscriber reports a failed write with `eprintln!`, which panics because
        // that write fails, too.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    let is_terminal = std::io::stderr().is_terminal();
    if format != LogFormat::Json && journal::is_connected() {
        builder.event_format(journal::Format).init();
    } else if format == LogFormat::Text || (format == LogFormat::Auto && is_terminal) {
        // Colours stay on for a terminal, unless the variable `NO_COLOR` turns them off.
        if is_terminal { builder.init() } else { builder.with_ansi(false).init() }
    } else {
        builder.json().flatten_event(true).init();
    }
}

/// Makes a panic in any thread end the whole process, until the returned guard is dropped.
///
/// A panic ends only its own thread or task. The rest of a daemon would go on without, for
/// example, the thread that renews the lease. A daemon that ends is started again and adopts its
/// agents.
#[must_use = "panics end the process only as long as the guard lives"]
pub fn end_on_panic() -> EndOnPanic {
    std::panic::set_hook(Box::new(end));
    EndOnPanic(())
}

/// Keeps [`end_on_panic`] in force.
pub struct EndOnPanic(());

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        // A thread that panics may not change the hook, and the process ends anyway.
        if !std::thread::panicking() {
            drop(std::panic::take_hook());
        }
    }
}

fn end(panic: &PanicHookInfo<'_>) {
    // The default action of this signal ends the process if the log hangs.
    alarm::set(LAST_WORDS_SECONDS);
    let message = panic.payload_as_str().unwrap_or("(no message)");
    let location = panic.location().map(ToString::to_string);
    let thread = std::thread::current();
    tracing::error!(
        panic = message,
        location,
        thread = thread.name(),
        "the daemon has a fault and ends; the next one adopts its agents"
    );
    // After the message, because finding the names of functions takes long.
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!(%backtrace, "where the fault is");
    }
    // A core dump takes so long that leases could end before the next daemon is there. The kernel
    // writes none, to a file or to a program, where the limit is one byte; see core(5).
    let _ = setrlimit(Resource::RLIMIT_CORE, 1, 1);
    std::process::abort();
}
