//! Ends this process at the deadline while it replaces its own program.
//!
//! The guard's usual timer does not survive the replacement, but `setitimer` does. Libraries offer
//! only `alarm`, which counts whole seconds and is too coarse for a short lease.
//!
//! Two cases are not covered until the new program has set its own timer, some milliseconds later.
//! A stopped process ends only when it continues, and time during which the machine sleeps does not
//! count.
#![allow(unsafe_code, reason = "no library offers setitimer")]

use std::{io, ptr, time::Duration};

use nix::libc;

/// Makes the kernel end this process after `left`. Zero cancels the timer.
pub(crate) fn end_after(left: Duration) -> io::Result<()> {
    let tv_sec = libc::time_t::try_from(left.as_secs()).unwrap_or(libc::time_t::MAX);
    let it_value = libc::timeval { tv_sec, tv_usec: left.subsec_micros().into() };
    let once = libc::timeval { tv_sec: 0, tv_usec: 0 };
    let timer = libc::itimerval { it_interval: once, it_value };
    // SAFETY: reads `timer`, which outlives the call, and writes nothing.
    let set = unsafe { libc::setitimer(libc::ITIMER_REAL, &raw const timer, ptr::null_mut()) };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
