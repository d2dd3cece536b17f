//! Notices SIGTERM and SIGINT without consuming them.
//!
//! # Problem
//! The daemon executes its own program again after a change of role, a renewed certificate or a
//! recovery. A handler that takes a signal shortly before leaves no trace for the new program.
//!
//! # Choice
//! All threads block both signals, and no thread ever takes one. The kernel keeps the mask and the
//! pending signals across `execve`.
//!
//! # Guarantees
//! [`requested`] returns for a signal from any moment after [`hold`], also in a later program of
//! the same process. Child processes inherit the mask, but no pending signal. Restic unblocks the
//! signals itself, and agents are no children of the daemon.

use std::io;

use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use tokio::io::{Interest, unix::AsyncFd};

fn signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT
}

/// Blocks the signals. Call this function before the process starts a second thread.
pub fn hold() {
    signals().thread_block().expect("the kernel refuses only an unknown operation on the mask");
}

/// Returns a future that ends once one of the signals is pending.
///
/// # Errors
/// When the process cannot open another file descriptor.
pub fn requested() -> io::Result<impl Future<Output = ()> + Send> {
    let flags: SfdFlags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    #[expect(deprecated, reason = "a SignalFd keeps its file; the replacement is unsafe code")]
    let pending: AsyncFd<SignalFd> =
        AsyncFd::with_interest(SignalFd::with_flags(&signals(), flags)?, Interest::READABLE)?;
    // The wait fails only while the runtime shuts down.
    Ok(async move { drop(pending.readable().await) })
}
