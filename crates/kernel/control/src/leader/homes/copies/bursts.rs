//! Postpones the copies of empty HOMEs while stopped agents are created in a burst.
//!
//! Thousands of first copies would slow down the creates, and the copies of running agents. But an
//! empty HOME needs a copy, too. Once an agent is older than the allowed age of a copy, only the
//! copy proves that the agent has lost nothing with its node.

use std::collections::BTreeSet;

use fleet_core::{Agent, Desired, State};
use fleet_runtime::clock;
use fleet_types::{AgentId, Generation, Timestamp};

use super::{Copies, Inner};

/// A burst lasts while this many stopped agents are younger than [`BURST_MS`].
const BURST_AGENTS: usize = 100;
const BURST_MS: u64 = 1_000;
/// Age of an agent at which its copy is ordered in any case.
const DELAY_MAX_MS: u64 = 10_000;
/// The allowed age of a copy is at least this many times the delay.
const AGE_PER_DELAY: u64 = 6;

/// The leader's knowledge of a burst.
#[derive(Default)]
pub(super) struct Burst {
    /// New agents whose HOMEs may have files that no host has reported yet.
    filled: BTreeSet<AgentId>,
    /// True if the last choice of keepers has left out agents.
    has_postponed: bool,
}

impl Burst {
    /// Notes the result of a choice of keepers, and forgets the agents that are no longer new.
    pub(super) fn note_choice(&mut self, state: &State, has_postponed: bool) {
        let now: Timestamp = clock::cluster_now();
        self.filled.retain(|id| state.agent(id).is_some_and(|agent| is_new(agent, now)));
        self.has_postponed = has_postponed;
    }
}

/// Returns whether an agent is young, on its first node, and without a predecessor.
fn is_new(agent: &Agent, now: Timestamp) -> bool {
    let delay_ms: u64 = DELAY_MAX_MS.min(agent.spec.wants.home.age_max_ms() / AGE_PER_DELAY);
    now.0.abs_diff(agent.created.0) < delay_ms
        && agent.generation == Generation(1)
        && agent.former.is_none()
        && agent.inherits.is_none()
}

/// Returns whether enough stopped agents have just been created for a burst.
pub(super) fn is_burst(state: &State, now: Timestamp) -> bool {
    let stopped = state.agents().values().filter(|it| it.desired != Desired::Running);
    stopped.filter(|it| now.0.abs_diff(it.created.0) < BURST_MS).nth(BURST_AGENTS - 1).is_some()
}

impl Inner {
    /// Returns whether an agent is new and stopped, and no node has or gets files of its name.
    pub(super) fn is_new_and_empty(&self, agent: &Agent, now: Timestamp) -> bool {
        agent.desired != Desired::Running
            && is_new(agent, now)
            && !self.burst.filled.contains(&agent.id)
            && self.of_name(&agent.id).next().is_none()
    }
}

impl Copies {
    /// Ends the delay of an agent's first copy. Call this before a stopped agent's HOME gets files.
    pub fn expect_files(&self, agent: &Agent) {
        if is_new(agent, clock::cluster_now()) {
            let burst: &mut Burst = &mut self.inner().burst;
            if burst.filled.insert(agent.id.clone()) && burst.has_postponed {
                self.keeper_needed.notify_one();
            }
        }
    }
}
