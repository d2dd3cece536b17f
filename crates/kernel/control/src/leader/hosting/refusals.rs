//! Finds the nodes whose calls to a model fail while the same model answers another node.
//!
//! An outage that has ended looks the same from a node that has not called since. So the failures
//! on one node must alternate with good calls on another.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::Agent;
use fleet_types::NodeId;
use tokio::time::Instant;

/// Number of times that a call must fail again after a good call elsewhere.
const ALTERNATIONS_MIN: u32 = 2;
/// Time for which a good call is remembered.
const GOOD_KEPT: Duration = Duration::from_secs(600);

/// The calls of one node to one model that have failed in a row.
struct Run {
    calls: u32,
    /// Time at which the leader learned of the latest one.
    seen: Instant,
    alternations: u32,
    /// The node with the latest good call between two of these failures.
    witness: NodeId,
}

/// All keys are `fleet/route/model`.
#[derive(Default)]
struct Calls {
    runs: BTreeMap<NodeId, BTreeMap<String, Run>>,
    latest_good: BTreeMap<String, (Instant, NodeId)>,
}

/// The good and the failed calls that the nodes report.
#[derive(Default)]
pub struct Refusals(Mutex<Calls>);

impl Refusals {
    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().expect("no holder panics")
    }

    /// Takes a node's numbers of failed calls, and the ages of its latest good calls.
    pub(in crate::leader) fn note(
        &self,
        node: NodeId,
        failed: BTreeMap<String, u32>,
        good_ages_ms: BTreeMap<String, u64>,
    ) {
        let now = Instant::now();
        let Calls { runs, latest_good } = &mut *self.calls();
        latest_good.retain(|_, (at, _)| at.elapsed() < GOOD_KEPT);
        for (model, age_ms) in good_ages_ms {
            let Some(at) = now.checked_sub(Duration::from_millis(age_ms)) else { continue };
            let latest = latest_good.entry(model).or_insert((at, node));
            *latest = (at, node).max(*latest);
        }
        let mut earlier: BTreeMap<String, Run> = runs.remove(&node).unwrap_or_default();
        for (model, calls) in failed {
            let known: Option<Run> = earlier.remove(&model).filter(|run| run.calls <= calls);
            let mut run = known.unwrap_or(Run { calls, seen: now, alternations: 0, witness: node });
            if run.calls < calls {
                let good = latest_good.get(&model).filter(|(at, by)| *at > run.seen && *by != node);
                if let Some((_, witness)) = good {
                    run.alternations = run.alternations.saturating_add(1);
                    run.witness = *witness;
                }
                run.calls = calls;
                run.seen = now;
            }
            runs.entry(node).or_default().insert(model, run);
        }
    }

    /// Returns a node that gets answers of a model which fails from `node`. The model's key must
    /// begin with `prefix`.
    pub(super) fn witness(&self, node: NodeId, prefix: &str) -> Option<NodeId> {
        let calls = self.calls();
        let mut runs = calls.runs.get(&node)?.iter().filter(|(model, _)| model.starts_with(prefix));
        runs.find(|(_, run)| run.alternations >= ALTERNATIONS_MIN).map(|(_, run)| run.witness)
    }

    /// Returns whether a route that an agent may use fails only from the agent's node.
    pub(in crate::leader) fn concern(&self, agent: &Agent) -> bool {
        let route: String = agent.spec.route().map(|it| format!("{it}/")).unwrap_or_default();
        let prefix: String = format!("{}/{route}", agent.id.fleet);
        agent.placement.as_ref().is_some_and(|it| self.witness(it.node, &prefix).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays calls to one model: `f` fails on node 2, `g` works on node 1, and `o` is another model.
    async fn is_node_blamed(calls: &str) -> bool {
        let refusals = Refusals::default();
        let mut failed = 0;
        for call in calls.chars() {
            tokio::time::advance(Duration::from_secs(1)).await;
            if call == 'f' {
                failed += 1;
                refusals.note(NodeId(2), [("f/main/m".into(), failed)].into(), BTreeMap::new());
            } else {
                let model = if call == 'g' { "f/main/m" } else { "f/main/other" };
                refusals.note(NodeId(1), BTreeMap::new(), [(model.into(), 0)].into());
            }
        }
        refusals.witness(NodeId(2), "f/main/") == Some(NodeId(1))
    }

    #[tokio::test(start_paused = true)]
    async fn only_failures_between_good_calls_to_the_same_model_blame_a_node() {
        assert!(is_node_blamed("fgfgf").await);
        assert!(!is_node_blamed("gfffffggg").await, "an outage has ended");
        assert!(!is_node_blamed("fofofof").await, "one model is gone");
    }
}
