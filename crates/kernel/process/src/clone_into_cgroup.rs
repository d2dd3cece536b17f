//! Creates a process directly in its control group.
//!
//! Moving a running process into a control group makes the kernel wait for all processors. That
//! takes 20 ms, during which no other process can be moved.
#![allow(unsafe_code, reason = "no library offers clone3 with a control group")]

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
};

/// Flag from `linux/sched.h`. The constant of the `libc` crate has a type that is too short for
/// this value.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Tells the two processes apart after [`clone_into_cgroup`] returns in both.
pub(crate) enum Cloned {
    /// The caller is the new process.
    Child,
    /// The caller is the original process. Holds the pid and a pidfd of the new process.
    Parent(i32, OwnedFd),
}

/// Copies this process, as `fork` does, into the control group whose directory is `group`.
///
/// The new process becomes a sibling of this process, not its child.
///
/// # Errors
/// When the kernel refuses.
pub(crate) fn clone_into_cgroup(group: BorrowedFd<'_>) -> io::Result<Cloned> {
    let mut pidfd: RawFd = -1;
    // SAFETY: all zeroes is a valid `clone_args` that requests nothing. With `CLONE_PARENT`, the
    // exit signal of the new process is that of this process.
    let mut args: libc::clone_args = unsafe { std::mem::zeroed() };
    args.flags = libc::CLONE_PARENT as u64 | libc::CLONE_PIDFD as u64 | CLONE_INTO_CGROUP;
    args.pidfd = &raw mut pidfd as u64;
    args.cgroup = group.as_raw_fd() as u64;
    // SAFETY: as with `fork`, the child has a copy of all memory. This process has only one thread,
    // so no other thread can hold a lock that the child would wait for.
    unsafe {
        match libc::syscall(libc::SYS_clone3, &raw const args, size_of_val(&args)) {
            0 => Ok(Cloned::Child),
            pid if pid > 0 => {
                let pid = i32::try_from(pid).map_err(io::Error::other)?;
                Ok(Cloned::Parent(pid, OwnedFd::from_raw_fd(pidfd)))
            }
            _ => Err(io::Error::last_os_error()),
        }
    }
}
