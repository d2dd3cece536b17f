//! Lets an operator's moves and restarts wait for a current copy and for an idle moment.
//!
//! A call waits for some seconds and then refuses with the reason, so that the caller can show
//! progress. A caller that gives up leaves the agent as it was.

use std::time::Duration;

use fleet_core::{Agent, State, scheduler::rebalance::Move};
use fleet_types::{AgentId, NodeId};
use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::{Api, home::refused, node_names::node_name};

/// Longest wait for a copy in a call that the caller may not repeat.
const BRING_MAX: Duration = Duration::from_secs(20);
/// Longest wait for a copy, and then for an idle moment, in a call with `wait_for_idle`.
const STEP_MAX: Duration = Duration::from_secs(2);
/// Pause between two looks at the answer of the agent's host.
const POLL: Duration = Duration::from_millis(20);
/// Largest number of waits that a drain shows.
const SHOWN_MAX: usize = 3;

impl Api {
    /// Waits for an agent's idle moment. Fails with `AGENT_BUSY` if none comes soon.
    pub(crate) async fn await_idle(&self, id: &AgentId) -> Result<(), Status> {
        let began: Instant = Instant::now();
        let ask = |state: &State| self.observed.turns.request_end(state, state.agent(id)?);
        while let Some(work) = self.raft.read(ask) {
            if began.elapsed() >= STEP_MAX {
                return Err(refused("AGENT_BUSY", format!("agent {id} {work}"), id));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Waits for a current copy on the node `to`. Fails with `HOME_NOT_COPIED` after `limit`.
    async fn await_copy(&self, agent: &Agent, to: NodeId, limit: Duration) -> Result<(), Status> {
        if self.copies.ready(agent, to, limit).await {
            return Ok(());
        }
        let why: String = self.raft.read(|state| self.describe_copy(state, agent, to));
        Err(refused("HOME_NOT_COPIED", format!("agent {} {why}", agent.id), &agent.id))
    }

    /// Waits until an agent can stop for its move to the node `to`.
    pub(crate) async fn prepare_move(
        &self,
        id: &AgentId,
        to: NodeId,
        wait_for_idle: bool,
    ) -> Result<(), Status> {
        let stays = |agent: &&Agent| {
            agent.placement.as_ref().is_some_and(|it| !it.evicting && it.node != to)
        };
        let Some(agent) = self.raft.read(|state| state.agent(id).filter(stays).cloned()) else {
            return Ok(());
        };
        if !wait_for_idle {
            return self.await_copy(&agent, to, BRING_MAX).await;
        }
        self.await_copy(&agent, to, STEP_MAX).await?;
        self.await_idle(id).await?;
        // The agent may have written much during its last work.
        self.await_copy(&agent, to, Duration::ZERO).await
    }

    /// Returns the moves that can begin now. Fails like the first move if all moves must wait.
    pub(crate) async fn prepare_moves(
        &self,
        moves: &[Move],
        wait_for_idle: bool,
    ) -> Result<Vec<Move>, Status> {
        let results: Vec<Result<(), Status>> =
            join_all(moves.iter().map(|it| self.prepare_move(&it.agent, it.to, wait_for_idle)))
                .await;
        let ready: Vec<Move> = moves
            .iter()
            .zip(&results)
            .filter(|(_, result)| result.is_ok())
            .map(|(it, _)| it.clone())
            .collect();
        match results.into_iter().next() {
            Some(Err(refusal)) if ready.is_empty() => Err(refusal),
            _ => Ok(ready),
        }
    }

    fn describe_copy(&self, state: &State, agent: &Agent, to: NodeId) -> String {
        if let Some(words) = self.copies.builds.describe_move(state, agent, to) {
            return words;
        }
        let copy = self.copies.of(agent).into_iter().find(|it| it.node == to && it.report.is_copy);
        let progress: String = match (self.copies.awaited_source(agent), copy) {
            (Some(from), _) => {
                format!("the HOME has yet to arrive from {}", node_name(state, from))
            }
            (_, Some(copy)) if !copy.report.problem.is_empty() => copy.report.problem,
            (_, Some(copy)) if copy.report.generation == agent.generation.0 => {
                format!("the copy is {} s behind", copy.age_ms / 1_000)
            }
            _ => "the first copy is under way".into(),
        };
        format!("stays until {} has a current copy of its HOME ({progress})", node_name(state, to))
    }

    /// Describes the wait of a planned move or restart, in words that follow the agent's name.
    pub(crate) fn describe_wait(&self, state: &State, agent: &Agent) -> Option<String> {
        agent.placement.as_ref().filter(|it| !it.evicting)?;
        match self.copies.awaited_node(agent) {
            Some(to) => Some(self.describe_copy(state, agent, to)),
            None => self.observed.turns.awaited(&agent.id),
        }
    }

    /// Describes the first waits of the agents on a node.
    pub(crate) fn describe_waits(&self, state: &State, node: NodeId) -> Vec<String> {
        let describe = |id: &AgentId| {
            Some(format!("agent {id} {}", self.describe_wait(state, state.agent(id)?)?))
        };
        state.placed_on(node).filter_map(describe).take(SHOWN_MAX).collect()
    }
}
