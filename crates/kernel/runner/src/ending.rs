//! Ends the processes of a turn: SIGTERM first, so that programs such as Git remove their locks.
//!
//! The runner is a subreaper, so a descendant whose parent has ended becomes the runner's child,
//! also after `setsid`. A runner without children thus has no descendants.

use std::{
    collections::BTreeSet,
    ffi::c_int,
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::{
        signal::{SigHandler, Signal, kill, raise, signal},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{Pid, getpgid, getpgrp, getpid},
};

/// Time between SIGTERM and SIGKILL. The host waits 15 s for the confirmation of a cancel.
const GRACE: Duration = Duration::from_secs(5);

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

extern "C" fn note_stop(_: c_int) {
    IS_STOPPING.store(true, Ordering::SeqCst);
}

/// Returns whether the runner has got SIGTERM during this turn.
pub fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::SeqCst)
}

/// Runs a turn, and defers the runner's death by SIGTERM until the turn has ended its processes.
pub fn deferring_stop<T>(turn: impl FnOnce() -> T) -> Result<T, Errno> {
    // SAFETY: The handler only stores an atomic value.
    unsafe { signal(Signal::SIGTERM, SigHandler::Handler(note_stop)) }?;
    let outcome: T = turn();
    // SAFETY: The default action runs no code of this process.
    unsafe { signal(Signal::SIGTERM, SigHandler::SigDfl) }?;
    if is_stopping() {
        raise(Signal::SIGTERM)?;
    }
    Ok(outcome)
}

/// Collects the children that have ended, and returns whether any is left.
fn has_children() -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Err(Errno::ECHILD) => return false,
            Ok(WaitStatus::StillAlive) => return true,
            _ => {}
        }
    }
}

/// Returns when the runner has no descendant. `pause` empties the pipes for a moment.
pub fn end_descendants(mut pause: impl FnMut()) {
    if !has_children() {
        return;
    }
    let began: Instant = Instant::now();
    // A stopped process handles SIGTERM only after SIGCONT.
    signal_descendants(&[Signal::SIGTERM, Signal::SIGCONT]);
    while has_children() && began.elapsed() < GRACE {
        pause();
    }
    while has_children() {
        signal_descendants(&[Signal::SIGKILL]);
        thread::sleep(Duration::from_millis(1));
    }
}

/// Sends each signal once to each descendant, because many programs take a repeat for impatience.
fn signal_descendants(signals: &[Signal]) {
    // A signal to the group also reaches processes that are just forking.
    let target = |process: Pid| -> Pid {
        let is_foreign = |group: &Pid| -> bool { group.as_raw() > 1 && *group != getpgrp() };
        let group: Option<Pid> = getpgid(Some(process)).ok().filter(is_foreign);
        group.map_or(process, |group| Pid::from_raw(-group.as_raw()))
    };
    for target in descendants().into_iter().map(target).collect::<BTreeSet<Pid>>() {
        for signal in signals {
            // The target may have ended meanwhile.
            let _ = kill(target, *signal);
        }
    }
}

fn descendants() -> Vec<Pid> {
    let number = |word: &str| -> Option<Pid> { word.parse().ok().map(Pid::from_raw) };
    let with_parent = |entry: fs::DirEntry| -> Option<(Pid, Pid)> {
        let process: Pid = number(entry.file_name().to_str()?)?;
        let stat: Vec<u8> = fs::read(entry.path().join("stat")).ok()?;
        let stat: String = String::from_utf8_lossy(&stat).into_owned();
        Some((process, number(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?)?))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut others: Vec<(Pid, Pid)> = entries.filter_map(with_parent).collect();
    // `/proc` may hide a process that forbids tracing, but lists it among the runner's children.
    let children: String = fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
    others.extend(children.split_whitespace().filter_map(number).map(|it| (it, getpid())));
    let mut found: Vec<Pid> = vec![getpid()];
    let mut next: usize = 0;
    while let Some(&parent) = found.get(next) {
        found.extend(others.extract_if(.., |it| it.1 == parent).map(|(process, _)| process));
        next += 1;
    }
    found.split_off(1)
}
