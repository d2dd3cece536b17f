//! Checks that agents and copies spread over the nodes again, and then stay where they are.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::row::Row;
use crate::customers::{
    nodes::{API_PAUSE, NODES},
    run::Run,
};

/// Longest time from the repair until the spread is even.
const BAR: Duration = Duration::from_secs(300);
/// Time without a move after which the spread counts as final.
const QUIET: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(2);

/// The names of the nodes of all agents and of all copies, in the order of the agents.
#[derive(Default, PartialEq)]
struct Places {
    agents: Vec<Value>,
    copies: Vec<Value>,
}

impl Places {
    fn of(agents: &[Value]) -> Self {
        let node = |place: &Value| place["nodeDisplayName"].clone();
        let age_ms = |copy: &&Value| copy["ageMs"].as_str()?.parse::<u64>().ok();
        // Only the newest copy counts, because earlier keepers retain theirs for days.
        let copies =
            agents.iter().filter_map(|it| it["homeCopies"].as_array()?.iter().min_by_key(age_ms));
        Self {
            agents: agents.iter().map(|it| node(&it["placement"])).collect(),
            copies: copies.map(node).collect(),
        }
    }
}

/// Returns whether each count differs from an equal share of `total` by at most a fifth, or by 2.
fn is_even(counts: &[usize], total: usize) -> bool {
    let nodes = counts.len();
    counts.iter().sum::<usize>() >= total
        && counts.iter().all(|count| (count * nodes).abs_diff(total) <= (total / 5).max(2 * nodes))
}

/// Waits for an even spread over all nodes but a witness, and adds the counts to `row`.
pub fn check(run: &Run, witness: Option<u32>, row: &mut Row) -> Result<()> {
    let repaired = row.repaired.unwrap_or_else(Instant::now);
    let count = |places: &[Value]| -> Vec<usize> {
        let on = |node: u32| places.iter().filter(|it| **it == format!("n{node}")).count();
        (1..=NODES).filter(|node| Some(*node) != witness).map(on).collect()
    };
    let mut places = Places::default();
    let mut changed = Instant::now();
    loop {
        let now = Places::of(&run.wait("the agents", API_PAUSE, || run.cluster.agents())?);
        let agents = count(&now.agents);
        let copies = count(&now.copies);
        // The first look may come late, and shows no move.
        let has_moved = now != places && !places.agents.is_empty();
        if now != places {
            places = now;
            changed = Instant::now();
            row.spread = format!("{agents:?}, {copies:?} after {} s", repaired.elapsed().as_secs());
            run.world.note(&format!("agents and copies: {}", row.spread));
        }
        let total = places.agents.len();
        if !is_even(&agents, total) || !is_even(&copies, total) {
            ensure!(repaired.elapsed() < BAR, "the spread is uneven after {BAR:?}");
        } else if changed.elapsed() >= QUIET {
            return Ok(());
        }
        ensure!(
            !has_moved || changed < repaired + BAR,
            "agents or copies still move after {BAR:?}"
        );
        thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::is_even;

    #[test]
    fn each_of_three_nodes_must_have_8_to_12_of_30() {
        assert!(is_even(&[8, 10, 12], 30));
        assert!(is_even(&[24, 30, 36], 90));
        for counts in [[7, 11, 12], [13, 9, 8], [30, 0, 0], [9, 9, 9]] {
            assert!(!is_even(&counts, 30), "{counts:?}");
        }
    }
}
