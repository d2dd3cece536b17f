//! Gives signals their default effect back.
#![allow(unsafe_code, reason = "tokio cannot remove its handlers")]

use nix::sys::signal::{SigHandler, Signal, signal};

/// Lets SIGTERM and SIGINT end this process at once, whatever handlers it had.
///
/// Call this before the process executes another program. A handler would otherwise take a signal
/// of the last moment, and the next program would never learn of it.
pub fn end_on_signals() {
    for ending in [Signal::SIGTERM, Signal::SIGINT] {
        // SAFETY: the default action runs no code of this process. The call fails only for a
        // signal that does not exist.
        let _ = unsafe { signal(ending, SigHandler::SigDfl) };
    }
}
