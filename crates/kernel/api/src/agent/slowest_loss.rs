//! Estimates how long the starts after the loss of a node would take.

use std::collections::BTreeMap;

use fleet_control::lease::table::wait_ms;
use fleet_core::{AgentDraft, AgentSpec, Desired, Node, State, accepts_agents};
use fleet_proto::{host::Pace, v1::SlowestLoss};
use fleet_types::{AgentClass, NodeId, RuntimeName};

use crate::Api;

/// The starts that the loss of one node would cause.
#[derive(Default)]
struct Starts {
    agents: u32,
    /// Sum of their times, in milliseconds.
    total_ms: u64,
    /// Latest time at which one of them could be ready if it did not queue, in milliseconds.
    alone_ms: u64,
}

/// Returns the number of agents that a node starts at the same time by default.
fn cores(node: &Node) -> u64 {
    node.report.as_ref().map_or(1, |report| (report.capacity.cpu_millis / 1_000).max(1))
}

impl Api {
    /// Returns the time that a start of a runtime takes on a node, in milliseconds.
    fn start_ms(&self, node: NodeId, runtime: &RuntimeName) -> u64 {
        let usual = || self.runtimes.get(runtime).map_or(0, |it| it.policy.usual_start_s * 1_000);
        self.observed
            .pace(node, runtime.as_str())
            .map_or_else(usual, |Pace { start_ms, .. }| start_ms)
    }

    /// Returns the loss whose starts would take longest, if the `planned` agents existed.
    ///
    /// The estimate assumes that the other nodes share the starts by their cores.
    pub(super) fn slowest_loss<'a>(
        &self,
        state: &'a State,
        planned: impl Iterator<Item = &'a AgentDraft>,
    ) -> Option<SlowestLoss> {
        let timing = fleet_control::lease::timing(state.cluster()?.profile);
        let present = state
            .agents()
            .values()
            .map(|it| (it.placement.as_ref().map(|it| it.node), it.desired, &*it.spec));
        let planned = planned.map(|it| (it.node, it.desired, &it.spec));
        let mut by_node: BTreeMap<NodeId, Starts> = BTreeMap::new();
        let mut count = |node: NodeId, spec: &AgentSpec| {
            let wait_ms = wait_ms(spec.class, state.nodes().get(&node)?, &timing)?;
            let start_ms = self.start_ms(node, &spec.runtime);
            let starts = by_node.entry(node).or_default();
            starts.agents += 1;
            starts.total_ms += start_ms;
            starts.alone_ms = starts.alone_ms.max(wait_ms + start_ms);
            Some(())
        };
        for (node, _, spec) in present.chain(planned).filter(|it| it.1 == Desired::Running) {
            node.and_then(|node| count(node, spec));
        }
        let all_cores: u64 =
            state.nodes().values().filter(|it| accepts_agents(it)).map(cores).sum();
        let losses = by_node.into_iter().filter_map(|(node, starts)| {
            let node = state.nodes().get(&node)?;
            let other_cores = all_cores - if accepts_agents(node) { cores(node) } else { 0 };
            let queued_ms = wait_ms(AgentClass::Strict, node, &timing)?
                + starts.total_ms.checked_div(other_cores)?;
            Some(SlowestLoss {
                node_display_name: node.name.to_string(),
                agents: starts.agents,
                ready_seconds: queued_ms.max(starts.alone_ms).div_ceil(1_000),
            })
        });
        losses.max_by_key(|loss| (loss.ready_seconds, loss.agents))
    }
}
