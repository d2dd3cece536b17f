//! Tells the operator how an agent gets back to a HOME that its node fails to fetch.

use fleet_core::{Agent, NodeStatus, Schedulable, State, scheduler::condition::Reason};
use fleet_proto::{problems::reasons, v1::Problem};

use super::causes::{agent_of, node_of};
use crate::Api;

impl Api {
    /// Returns the advice for an agent whose node fails to fetch the HOME; none for other agents.
    pub(crate) fn way_back(&self, state: &State, agent: &Agent) -> Option<String> {
        let node = state.nodes().get(&self.copies.awaited_source(agent)?)?;
        let is_hindered: bool = self.condition(state, agent).has(Reason::StartHindered);
        if !is_hindered || node.status != NodeStatus::Active {
            return None;
        }
        let (id, name) = (&agent.id, &node.name);
        let first: String = if node.schedulable == Schedulable::Open {
            String::new()
        } else {
            format!("`fleet-cluster node uncordon {name}`, then ")
        };
        Some(format!(
            "the HOME of {id} is still on {name}, where the agent can run again: \
             {first}`fleet-cluster agent move {id} {name}`"
        ))
    }

    /// Replaces the advice to wait or to read logs, because neither brings such a HOME.
    pub(crate) fn advise_way_back(&self, state: &State, problem: &mut Problem) {
        let advice = || match problem.reason.as_str() {
            reasons::AGENT_UNREADY => self.way_back(state, agent_of(state, problem)?),
            reasons::NODE_DRAINING => {
                let node = node_of(state, problem)?.id;
                let comes_from_node =
                    |it: &Agent| it.placement.as_ref().is_some_and(|at| at.home == Some(node));
                let mut agents = state.agents().values().filter(|it| comes_from_node(it));
                let way: String = agents.find_map(|it| self.way_back(state, it))?;
                Some(format!("keep its machine on, because a fetch fails; {way}"))
            }
            _ => None,
        };
        if let Some(advice) = advice() {
            problem.action = advice;
        }
    }
}
