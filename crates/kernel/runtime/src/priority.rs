//! Gives the daemon priority over the agents on its node.

use std::io::{Write, stderr};

/// Nice value of the daemon; agents have 0.
const NICE: i32 = -10;

/// Raises the priority of the calling thread, and of threads it creates later, above ordinary
/// processes.
///
/// Otherwise agents that use every core could delay elections and leases. Without the right to
/// raise the priority, this function only prints a warning.
pub fn raise() {
    if rustix::process::setpriority_process(None, NICE).is_err() {
        let said = "no priority over agents; a busy machine may cause elections";
        // Logging has not started yet. A failed write is ignored.
        let _ = writeln!(stderr(), "fleet-cluster: {said}");
    }
}
