//! Runs one command of a guest in the sandbox of the guest's conversation.
//!
//! A gateway starts `fleet-runner sandbox`, which has the agent's rights. That process forks the
//! command, which gives up nearly all of them (`rights.rs`, `calls.rs`). The process then watches
//! the command's memory, processes and folder (`folder.rs`), and ends all that the command leaves.
//!
//! An agent can make neither control groups nor quotas. So the kernel limits each process and each
//! file, and the watcher limits their sums, which can exceed a limit for one [`PAUSE_MS`].
//!
//! | stream | content |
//! |---|---|
//! | input | an [`Order`] as one line of JSON; the command ends when the gateway closes the input |
//! | output | both outputs of the command |
//! | error | an [`Outcome`] as JSON, or the reason why the command did not run |

mod calls;
mod folder;
mod rights;

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read, Write},
    os::fd::AsFd,
    path::PathBuf,
    process::ExitCode,
    time::Instant,
};

use nix::{
    poll::{PollFd, PollFlags},
    sys::prctl,
    unistd::{ForkResult, fork},
};
use procfs::process::{Process, all_processes};
use rustix::{
    io::Errno,
    process::{
        Pid, PidfdFlags, Signal, WaitOptions, kill_process, kill_process_group, pidfd_open, wait,
    },
};
use serde::{Deserialize, Serialize};

use self::{folder::Folder, rights::Rights};
use crate::reaper::{self, NOT_EXECUTED, SIGNALLED};

/// Pause between two measurements, in milliseconds.
const PAUSE_MS: u8 = 100;
/// Longest order, in bytes.
const ORDER_BYTES_MAX: u64 = 1 << 20;
/// A command may write its folder's limit this many times. That bounds open files without a name.
const REWRITES_MAX: u64 = 8;

/// A command with its rights and limits.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    /// Program and arguments.
    command: Vec<String>,
    /// The complete environment.
    environment: BTreeMap<String, String>,
    /// The working directory, and the only place that the command can write to.
    folder: PathBuf,
    /// Further files and folders that the command can read and execute.
    readable: Vec<PathBuf>,
    /// Steps by which the command's priority is below the gateway's.
    niceness: u8,
    seconds: u32,
    memory_bytes: u32,
    /// Threads count as processes.
    processes: u32,
    disk_bytes: u32,
}

/// A limit that a command has exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Limit {
    Time,
    Memory,
    Processes,
    Disk,
}

#[derive(Serialize)]
struct Outcome {
    /// The exit code, as a shell gives it.
    code: i32,
    limit: Option<Limit>,
}

/// Returns the memory of a process that no file backs, in bytes.
fn memory_bytes(process: &Process) -> Option<u64> {
    // The first thread may have ended, and then it reports no memory.
    process.tasks().ok()?.flatten().find_map(|thread| {
        let status = thread.status().ok()?;
        let further = [status.rssshmem, status.vmswap, status.vmpte];
        Some((status.rssanon? + further.into_iter().flatten().sum::<u64>()) << 10)
    })
}

/// Returns the limit that the processes of a command exceed together. None can leave `group`.
fn excess(group: Pid, order: &Order) -> io::Result<Option<Limit>> {
    let (mut threads, mut memory, mut written) = (0, 0, 0);
    for process in all_processes().map_err(io::Error::other)?.flatten() {
        let Some(stat) = process.stat().ok().filter(|it| it.pgrp == group.as_raw_pid()) else {
            continue;
        };
        threads += stat.num_threads;
        memory += memory_bytes(&process).unwrap_or(0);
        written += process.io().map_or(0, |it| it.write_bytes);
    }
    let limits = [
        (threads > i64::from(order.processes), Limit::Processes),
        (memory > u64::from(order.memory_bytes), Limit::Memory),
        (written > REWRITES_MAX * u64::from(order.disk_bytes), Limit::Disk),
    ];
    Ok(limits.into_iter().find_map(|(is_exceeded, limit)| is_exceeded.then_some(limit)))
}

/// Waits until the command ends or exceeds a limit, or until the gateway closes the input.
fn watch(command: Pid, order: &Order, folder: &Folder) -> io::Result<Option<Limit>> {
    let (end, gateway) = (pidfd_open(command, PidfdFlags::empty())?, io::stdin());
    let began = Instant::now();
    loop {
        let mut events =
            [end.as_fd(), gateway.as_fd()].map(|source| PollFd::new(source, PollFlags::POLLIN));
        reaper::wait_for(&mut events, PAUSE_MS.into())?;
        if events.iter().any(|event| event.any().unwrap_or(true)) {
            return Ok(None);
        }
        if began.elapsed().as_secs() >= u64::from(order.seconds) {
            return Ok(Some(Limit::Time));
        }
        if let Some(limit) = excess(command, order)? {
            return Ok(Some(limit));
        }
        if folder.is_overfull() {
            return Ok(Some(Limit::Disk));
        }
    }
}

/// Kills all processes of a command, waits for them, and returns the command's exit code.
fn end(command: Pid) -> io::Result<i32> {
    // Nobody has collected the command, so no other process or group can have its number. The
    // group is missing if the command has not got as far as to make it.
    kill_process(command, Signal::KILL)?;
    let _ = kill_process_group(command, Signal::KILL);
    let mut code: Option<i32> = None;
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == command => {
                code =
                    status.exit_status().or(status.terminating_signal().map(|it| SIGNALLED + it));
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::CHILD) => return Ok(code.unwrap_or(NOT_EXECUTED.into())),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Turns this process into the command. Returns the exit code if that fails.
fn become_command(order: &Order, rights: Rights) -> ExitCode {
    let (error, code) = match rights.take(order) {
        Ok(()) => reaper::execute(&order.command, &order.environment),
        Err(error) => (error, NOT_EXECUTED),
    };
    // Ignore a failed write, because a panic would hide the exit code.
    let _ = writeln!(io::stdout(), "the sandbox did not start the command: {error}");
    code.into()
}

/// Carries out the order on standard input. The calling process must have only one thread.
///
/// Also returns in the command's process if the program cannot be executed.
///
/// # Errors
/// If the order is not valid, or if this kernel cannot confine the command.
pub fn run_guest_command() -> io::Result<ExitCode> {
    let mut line = String::new();
    io::stdin().lock().take(ORDER_BYTES_MAX).read_line(&mut line)?;
    let order: Order = serde_json::from_str(&line)?;
    let rights = Rights::new(&order)?;
    let folder = Folder::new(&order.folder, order.disk_bytes.into());
    prctl::set_child_subreaper(true)?;
    #[allow(unsafe_code, reason = "the command needs a copy of this process")]
    // SAFETY: this process has only one thread, so the copy inherits no lock that is held.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        return Ok(become_command(&order, rights));
    };
    let command = Pid::from_raw(child.as_raw()).ok_or(io::ErrorKind::InvalidData)?;
    let watched = watch(command, &order, &folder);
    let code: i32 = end(command)?;
    let limit = if folder.is_overfull() { Some(Limit::Disk) } else { watched? };
    if limit == Some(Limit::Disk) {
        folder.remove_growth()?;
    }
    serde_json::to_writer(io::stderr(), &Outcome { code, limit })?;
    Ok(ExitCode::SUCCESS)
}
