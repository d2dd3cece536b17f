//! Predicts what the loss of a node would mean for its agents.

use std::{cmp::Reverse, collections::BTreeMap};

use fleet_control::lease::table::wait_ms;
use fleet_core::{
    Agent, NodeStatus, PendingReason, Shortfall, State, is_failover_allowed,
    scheduler::{
        explain::{self, Obstacle, Verdict},
        homes::Homes,
    },
};
use fleet_proto::{
    convert::api::duration,
    host::Pace,
    resource,
    v1::{AgentLoss, PlanNodeLossResponse},
};
use fleet_runtime::clock;
use fleet_types::{AgentClass, NodeId, Timestamp};

use super::timing;
use crate::{Api, status::voter_problems::voters};

/// Explain at most this many agents that would not fit, because each explanation checks every node.
const EXPLAINED_MAX: u32 = 10;

/// Reason for every agent that fits nowhere. The first `EXPLAINED_MAX` agents get an explanation,
/// too.
const NOWHERE: &str = "no other node suits the agent and has room";

/// Reasons for agents that would wait for their HOMEs.
const COPY_OLD: &str = "the agent would wait for its node, because the copy of its HOME could lack \
                        more than `--home` and `--home-copy-age` allow";
const NO_COPY: &str = "the agent would wait for its node, because no other node has its HOME";
const UNREPORTED: &str =
    "some nodes have not reported their copies yet; ask again in a few seconds";

/// Explains why an agent fits nowhere without `lost`. Groups the other nodes by their obstacle,
/// largest group first.
fn explain_nowhere(state: &State, agent: &Agent, lost: NodeId) -> String {
    let mut others: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, verdict) in explain::explain(state, agent).iter().filter(|(id, _)| *id != lost) {
        let first = match verdict {
            Verdict::Hindered(obstacles) => obstacles.first().map_or("", |first| phrase(*first)),
            Verdict::Here { .. } | Verdict::Suits { .. } => "full after the agents placed before",
        };
        *others.entry(first).or_default() += 1;
    }
    let mut others: Vec<_> = others.into_iter().map(|(what, nodes)| (nodes, what)).collect();
    others.sort_unstable_by_key(|(nodes, _)| Reverse(*nodes));
    let said: Vec<_> = others.iter().map(|(nodes, what)| format!("{nodes} {what}")).collect();
    if said.is_empty() {
        return "there is no other node".into();
    }
    format!("{NOWHERE}; the other nodes: {}", said.join(", "))
}

/// Returns a phrase for a node with an obstacle.
fn phrase(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NotUp(_) => "not up",
        Obstacle::NotOpen(_) => "cordoned or drained",
        Obstacle::NoRuntime => "without its runtime",
        Obstacle::NoLabels => "without its labels",
        Obstacle::OldRuntime => "with an older version of its runtime",
        Obstacle::NoVersion => "without the version of its runtime that it runs",
        Obstacle::Sick => "sick",
        Obstacle::Unfit => "unfit for strict agents",
        Obstacle::NoSandbox => "unable to confine its sandbox",
        Obstacle::NotApart => "with another agent of its fleet, which must not share its node",
        Obstacle::NoRoom(Shortfall::Memory(_) | Shortfall::RestingMemory(_)) => {
            "without enough memory"
        }
        Obstacle::NoRoom(Shortfall::Cpu(_)) => "without enough processor time",
        Obstacle::NoRoom(Shortfall::Ports(_)) => "without enough ports",
    }
}

/// Returns how many milliseconds after the failover an agent is ready, if it starts after others on
/// its new node.
///
/// `before_us` is the time that the earlier agents take up on the node, in microseconds. The
/// function adds the time that this agent takes up.
fn ready_ms(before_us: &mut u64, pace: Pace) -> u64 {
    let ready = *before_us / 1_000 + pace.start_ms;
    *before_us += pace.start_ms * 1_000 / u64::from(pace.at_once.max(1));
    ready
}

/// Predicts what would become of the agents of `node`, which was last heard at the time `heard`.
///
/// `pace` returns how fast agents of a runtime start on a node. Where no start was measured, the
/// pace on `node` is assumed.
fn losses(
    state: &State,
    node: NodeId,
    homes: &Homes,
    heard: Timestamp,
    pace: impl Fn(NodeId, &str) -> Option<Pace>,
) -> Vec<AgentLoss> {
    // Time that the agents so far take up on each node, in microseconds.
    let (mut before, mut left_out) = (BTreeMap::<NodeId, u64>::new(), 0);
    let timing = timing(state);
    let shown = |loss: explain::Loss| {
        let to = loss.to.and_then(|to| state.nodes().get(&to));
        let lost = state.nodes().get(&node);
        let after = lost.and_then(|lost| wait_ms(loss.class, lost, &timing));
        let ready_after = to.zip(after).and_then(|(to, after)| {
            let spec = &state.agent(&loss.agent).filter(|_| loss.starts)?.spec;
            if spec.stops_when_idle() {
                // Most such agents rest, and are ready without a start.
                return Some(duration(after));
            }
            let runtime: &str = spec.runtime.as_str();
            let pace = pace(to.id, runtime).or_else(|| pace(node, runtime))?;
            Some(duration(after + ready_ms(before.entry(to.id).or_default(), pace)))
        });
        let message = match (to, after) {
            (Some(_), _) => String::new(),
            _ if loss.waits == Some(PendingReason::HomeOld) => COPY_OLD.into(),
            _ if loss.waits.is_some() => NO_COPY.into(),
            (None, Some(_)) if !homes.is_complete => UNREPORTED.into(),
            (None, Some(_)) => {
                left_out += 1;
                let agent = state.agent(&loss.agent).filter(|_| left_out <= EXPLAINED_MAX);
                agent.map_or_else(|| NOWHERE.into(), |agent| explain_nowhere(state, agent, node))
            }
            (None, None) => "pinned: the agent waits for its node".into(),
        };
        AgentLoss {
            agent: resource::agent(&loss.agent),
            node: to.map(|to| format!("nodes/{}", to.id)).unwrap_or_default(),
            node_display_name: to.map(|to| to.name.to_string()).unwrap_or_default(),
            after: after.map(duration),
            message,
            ready_after,
        }
    };
    let held_ms =
        state.nodes().get(&node).and_then(|node| node.hold).map_or(0, |hold| hold.lease_ms);
    let left = |class: AgentClass| heard.plus_ms(class.lease_ms(timing.lease_ms).max(held_ms));
    explain::loss(state, node, homes, left).into_iter().map(shown).collect()
}

impl Api {
    /// Predicts the loss of a node, together with the nodes that are lost already.
    pub(super) async fn plan_loss(&self, node: NodeId) -> PlanNodeLossResponse {
        let others = self.raft.read(|state| {
            let up = state.nodes().values().filter(|it| it.status == NodeStatus::Active);
            up.map(|it| it.id).filter(|id| *id != node).collect()
        });
        // A fence asks for new reports, too.
        let late = self.copies.refresh(others).await;
        let loss = self.raft.read(|state| self.predict_loss(state, node));
        let silent = self.silent_nodes(late).await;
        let shutdown = Some(self.raft.read(|state| self.check_shutdown(state, node, &silent)));
        PlanNodeLossResponse { shutdown, ..loss }
    }

    fn predict_loss(&self, state: &State, node: NodeId) -> PlanNodeLossResponse {
        let mut lost = self.suspected_lost(state);
        let is_up = state.nodes().get(&node).is_some_and(|it| it.status == NodeStatus::Active);
        if is_up && !lost.contains(&node) {
            lost.push(node);
        }
        let moves_paused = !is_failover_allowed(state, lost.len());
        lost.extend(self.raft.stalls().voters);
        let (voters, left) = voters(state, &lost);
        let majority_lost = 2 * left <= voters;
        let homes = self.copies.known(state, state.placed_on(node).chain(state.unplaced()));
        let heard =
            Timestamp(clock::cluster_now().0.saturating_sub(self.leases.age_ms(node).unwrap_or(0)));
        let pace = |node, runtime: &str| self.observed.pace(node, runtime);
        let mut losses = losses(state, node, &homes, heard, pace);
        if majority_lost {
            // Without a majority of the voters, nobody knows when the agents start again.
            losses.iter_mut().for_each(|loss| (loss.after, loss.ready_after) = (None, None));
        }
        PlanNodeLossResponse { losses, moves_paused, majority_lost, shutdown: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_waits_for_those_before_it_each_as_long_as_its_runtime_takes() {
        let (gateway, shell) =
            (Pace { start_ms: 8_000, at_once: 2 }, Pace { start_ms: 20, at_once: 4 });
        let mut before = 0;
        let ready = [gateway, gateway, shell, shell, gateway].map(|it| ready_ms(&mut before, it));
        assert_eq!(ready, [8_000, 12_000, 8_020, 8_025, 16_010]);
    }
}
