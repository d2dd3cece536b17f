//! Examines a machine, for the commands `doctor`, `init`, `join` and `node wait-ready`.
//!
//! The code runs in the command line and works without a daemon. It changes nothing that lasts.
//!
//! - `machine.rs` checks settings, programs, kernel, control groups, guards, disks and the clock.
//! - `ports.rs` checks the ports to and from other nodes, before and after joining.
//! - `readiness.rs` asks the daemon of this machine.

mod browser;
mod crypttab;
mod machine;
mod ports;
mod readiness;

pub use machine::{examine_encryption, examine_machine};
pub use ports::{OwnPorts, examine_cluster, examine_node, examine_voters, first_open};
pub use readiness::{examine_daemon, readiness};

/// The weight of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Nothing is wrong.
    Ok,
    /// The node works, but less well than it could.
    Warning,
    /// The node cannot work, or fails as soon as it needs the examined thing.
    Blocks,
}

/// The result of one check.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The examined part of the machine, such as `clock`.
    pub check: &'static str,
    /// The weight of the finding.
    pub verdict: Verdict,
    /// The finding, in words.
    pub message: String,
    /// The way out; empty if nothing is wrong.
    pub action: String,
}

impl Finding {
    /// Returns a finding without a fault.
    pub fn ok(check: &'static str, message: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Ok, message: message.into(), action: String::new() }
    }

    /// Returns a fault with which a node still works.
    pub fn warning(check: &'static str, message: impl Into<String>, action: &str) -> Self {
        Self { verdict: Verdict::Warning, action: action.into(), ..Self::ok(check, message) }
    }

    /// Returns a fault that keeps a node from working.
    pub fn blocks(check: &'static str, message: impl Into<String>, action: &str) -> Self {
        Self { verdict: Verdict::Blocks, ..Self::warning(check, message, action) }
    }
}

/// Returns the `faults`, or a finding that says `otherwise` if there are none.
fn or_ok(faults: Vec<Finding>, check: &'static str, otherwise: impl Into<String>) -> Vec<Finding> {
    if faults.is_empty() { vec![Finding::ok(check, otherwise)] } else { faults }
}
