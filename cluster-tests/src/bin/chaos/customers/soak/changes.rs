//! Changes an agent and its secret, and creates and deletes agents with ever new names.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::desk::{Desk, insist_for, rounds};

const PERIOD: Duration = Duration::from_secs(30);

fn change(desk: &Desk, round: u64) -> Result<()> {
    desk.run_with(&["secret", "set", "lab/key", "--no-wait"], &round.to_string())?;
    desk.run(&["agent", "update", "lab/reader", "--no-wait", &format!("--env=ROUND={round}")])?;
    let guest: String = format!("lab/guest-{round}");
    desk.run(&[
        "agent",
        "create",
        &guest,
        "--no-wait",
        "--runtime=exec",
        "--",
        "/bin/sleep",
        "1d",
    ])?;
    desk.run(&["agent", "delete", &format!("lab/guest-{}", round - 1), "--purge", "--no-wait"])?;
    Ok(())
}

/// Compares the variables of the reader's process, and the list of agents, with a round's changes.
fn compare(round: u64, seen: &str, list: &Value) -> Result<()> {
    ensure!(seen == format!("{round} {round}"), "round {round}: the reader runs with {seen:?}");
    let guest: String = format!("fleets/lab/agents/guest-{round}");
    let mut names: BTreeSet<&str> = BTreeSet::new();
    for agent in list["agents"].as_array().into_iter().flatten() {
        let name: &str = agent["name"].as_str().unwrap_or_default();
        ensure!(agent["state"] == "STATE_READY", "round {round}: {name} has {}", agent["state"]);
        names.insert(name);
    }
    let expected: BTreeSet<&str> = BTreeSet::from([guest.as_str(), "fleets/lab/agents/reader"]);
    ensure!(names == expected, "round {round}: the agents are {names:?}");
    Ok(())
}

fn await_effect(desk: &Desk, round: u64, limit: Duration) -> Result<()> {
    insist_for(limit, || {
        let list: Value =
            serde_json::from_str(&desk.run(&["agent", "list", "lab", "-o", "json"])?)?;
        compare(round, &desk.read_home("lab/reader", "seen")?, &list)
    })?;
    desk.count("rounds of a secret, an update, a create and a purge", u64::from(round > 0));
    Ok(())
}

/// Makes changes until `end`. Each round must take effect within `limit`, before the next one.
pub fn work(desk: &Desk, limit: Duration, end: Instant) {
    let mut previous: u64 = 0;
    for round in rounds(PERIOD, end) {
        desk.check("changes", await_effect(desk, previous, limit));
        desk.check("changes", change(desk, round));
        previous = round;
    }
    desk.check("changes", await_effect(desk, previous, limit));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_lost_change_is_found() {
        let passes = |seen: &str, names: &[&str]| {
            let agent = |it: &&str| {
                let name = format!("fleets/lab/agents/{it}");
                json!({"name": name, "state": "STATE_READY"})
            };
            compare(2, seen, &json!({"agents": Vec::from_iter(names.iter().map(agent))})).is_ok()
        };
        assert!(passes("2 2", &["reader", "guest-2"]));
        assert!(!passes("1 2", &["reader", "guest-2"]));
        assert!(!passes("2 1", &["reader", "guest-2"]));
        assert!(!passes("2 2", &["reader"]));
        assert!(!passes("2 2", &["reader", "guest-1", "guest-2"]));
    }
}
