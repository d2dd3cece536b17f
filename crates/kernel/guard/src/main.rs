//! `fleet-guard`: ends a node's agents when its lease ends, even if the daemon is dead or paused.
//!
//! Usage: `fleet-guard SOCKET CGROUP strict|sticky|pinned`. Each class of agents has a guard of its
//! own.
//!
//! The guard has one thread and no async runtime. It holds the lease in the form of a kernel timer
//! on `CLOCK_BOOTTIME`, which kills the guard when the lease is over. Its child, `fleet-init`, is
//! PID 1 of a PID namespace and dies with the guard. The kernel then kills all processes in that
//! namespace. Therefore the end needs no instruction of ours, and pausing either process does not
//! delay it.
//!
//! The service manager starts the guard again. A new guard kills all processes that an earlier one
//! may have left in CGROUP. It holds no lease, so no agent may run yet.
//!
//! The daemon talks to the guard over SOCKET. Each request and each answer is one line. The guard
//! accepts only root.
//!
//! ```text
//! Request                 Meaning                                  Answer
//! begin                   a renewal begins now                     nonce N
//! grant N EPOCH LEASE_MS  the leader granted a lease to renewal N  as for status
//! raise LEASE_MS          accept leases of up to LEASE_MS          as for status
//! end                     end the lease now                        ending
//! status                  report the lease                         held EPOCH DEADLINE_MS or empty
//! ```
//!
//! The guard refuses grants with one of these properties:
//!
//! - a nonce that was not issued or was used already
//! - another epoch than that of the current lease, except a later one for agents that outlast the
//!   node's lease
//! - a lease longer than the class allows
//! - an earlier deadline than the current one
//!
//! A status ends with `degraded` or `unfit` and the reasons if the guard lacks something that it
//! needs to end agents in time. The file `status` beside the socket contains the same text. On
//! SIGHUP, the guard replaces its program by the current file at its path, keeps the lease and
//! touches no agent.
//!
//! The guard also holds the listener for models between two daemons, see [`fleet_guard::port`].
//!
//! Other programs have the neighbouring tasks: `fleet-init` starts agents, `fleet-launch`
//! configures and confines them, and the daemon renews the lease.
#![deny(unsafe_code)]

mod book;
mod guard;
mod stand_in;

use std::{fmt::Display, io, path::PathBuf, process::ExitCode};

use fleet_guard::Lease;
use fleet_init::journal::{self, Priority};

fn run() -> io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let number = |text: &str| {
        text.parse::<u64>().map_err(|_| io::Error::other(format!("{text:?} is not a number")))
    };
    let [socket, group, class, rest @ ..] = args.as_slice() else {
        return Err(io::Error::other("usage: fleet-guard SOCKET CGROUP strict|sticky|pinned"));
    };
    let start = match rest {
        [] => guard::Start::Fresh,
        // The guard passes these arguments to itself on SIGHUP. They are not for people.
        ["resume", epoch, deadline_ms] => {
            let (epoch, deadline_ms) = (number(epoch)?, number(deadline_ms)?);
            guard::Start::Replaced((deadline_ms > 0).then_some(Lease { epoch, deadline_ms }))
        }
        _ => return Err(io::Error::other("too many arguments")),
    };
    let options = guard::Options {
        socket: PathBuf::from(socket),
        group: PathBuf::from(group),
        class: class.parse().map_err(io::Error::other)?,
    };
    guard::run(options, start)
}

/// Logs a warning.
fn say(what: impl Display) {
    journal::log("fleet-guard", Priority::Warning, what);
}

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    journal::log("fleet-guard", Priority::Error, error);
    ExitCode::FAILURE
}
