//! The three nodes, and the ways to command them and to wait for them.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Said};

pub const NODES: u32 = 3;
/// Pause between two questions to the cluster.
pub const API_PAUSE: Duration = Duration::from_millis(200);

/// Calls `look` until it returns a value, for `limit` at most.
pub fn poll<T>(limit: Duration, pause: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let began: Instant = Instant::now();
    loop {
        let found: Option<T> = look();
        if found.is_some() || began.elapsed() > limit {
            return found;
        }
        thread::sleep(pause);
    }
}

/// Runs a command of the operator, who waits out the elections of a busy machine.
pub fn operate(cluster: &Cluster, args: &[&str], input: &str) -> Result<String> {
    let said: Said = cluster.cli_with(&[&["--connect-timeout", "2m"], args].concat(), input);
    ensure!(said.code == 0, "{}: {}", args.join(" "), said.err);
    Ok(said.out)
}

/// Runs `node cordon` or `node uncordon` for all other nodes than `node`.
pub fn command_other_nodes(cluster: &Cluster, node: u32, verb: &str) -> Result<()> {
    for other in (1..=NODES).filter(|other| *other != node) {
        operate(cluster, &["node", verb, &format!("n{other}")], "")?;
    }
    Ok(())
}
