//! Counts the agents by state, and collects their problems.
//!
//! The agents are read page by page, because apply waits while the state is read. If the cluster
//! changes meanwhile, the counts do not belong to a single moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use fleet_control::{auth::caller::Caller, leader::Observed};
use fleet_core::{Desired, State};
use fleet_proto::v1::Problem;
use fleet_types::{AgentId, FleetName, SecretName};
use tonic::Status;

use super::{overview::Facts, problems};
use crate::Api;

/// Agents in a page. Reading a page takes less than a millisecond.
const PAGE: usize = 500;
/// Most agents whose problems are listed one by one; further agents are only counted.
const NAMED_MAX: usize = 5;

/// The same for readers that show more than a few lines.
const WATCHED_MAX: usize = 100;

/// The numbers of agents, with their problems.
#[derive(Default)]
pub(crate) struct AgentCounts {
    /// Number of agents in each state.
    pub(crate) by_state: BTreeMap<String, u32>,
    /// The problems of the agents.
    pub(crate) problems: Vec<Problem>,
    more: usize,
    /// Secrets without a value that running agents are to get.
    missing_secrets: BTreeSet<(FleetName, SecretName)>,
    /// Most agents whose problems are listed.
    named_max: usize,
    /// The facts about each agent, in the order of the names; none if nobody has asked for them.
    pub(crate) facts: Option<Vec<(AgentId, Facts)>>,
}

impl AgentCounts {
    /// Counts the page of agents that follows `after`. Returns the last agent of the page, or none
    /// when no agents follow.
    fn page(
        &mut self,
        state: &State,
        observed: &Observed,
        caller: &Caller,
        after: Bound<AgentId>,
    ) -> Option<AgentId> {
        let (mut seen, mut last) = (0, None);
        for (id, agent) in state.agents().range((after, Bound::Unbounded)).take(PAGE) {
            (seen, last) = (seen + 1, Some(id));
            if !caller.sees(&id.fleet) {
                continue;
            }
            let seen_state = observed.state(state, agent);
            let name = seen_state.as_str_name();
            match self.by_state.get_mut(name) {
                Some(count) => *count += 1,
                None => drop(self.by_state.insert(name.to_owned(), 1)),
            }
            let problem = problems::of_agent(state, observed, agent);
            if let Some(facts) = &mut self.facts {
                facts.push((id.clone(), Facts::of(agent, seen_state, problem.as_ref(), observed)));
            }
            match problem {
                Some(problem) if self.problems.len() < self.named_max => {
                    self.problems.push(problem)
                }
                Some(_) => self.more += 1,
                None => {}
            }
            if agent.desired == Desired::Running {
                let missing = state.missing_secrets(agent);
                self.missing_secrets.extend(missing.map(|name| (id.fleet.clone(), name.clone())));
            }
        }
        last.filter(|_| seen == PAGE).cloned()
    }
}

/// Counts all pages. `next` counts the page after an agent, and returns the last agent of that
/// page.
fn take(
    mut counts: AgentCounts,
    next: impl Fn(&mut AgentCounts, Bound<AgentId>) -> Option<AgentId>,
) -> AgentCounts {
    let mut after = Bound::Unbounded;
    while let Some(last) = next(&mut counts, after) {
        after = Bound::Excluded(last);
    }
    if counts.more > 0 {
        counts.problems.push(problems::of_more(counts.more));
    }
    counts.problems.extend(problems::of_secrets(&counts.missing_secrets));
    counts
}

impl Api {
    /// Counts the agents that a caller sees, on a thread for blocking work.
    pub(crate) async fn count_agents(&self, caller: Caller) -> Result<AgentCounts, Status> {
        self.count(AgentCounts { named_max: NAMED_MAX, ..AgentCounts::default() }, caller).await
    }

    /// Counts like [`Api::count_agents`], and also returns more problems and the facts about each
    /// agent.
    pub(crate) async fn survey_agents(&self, caller: Caller) -> Result<AgentCounts, Status> {
        let facts = Some(Vec::new());
        self.count(AgentCounts { named_max: WATCHED_MAX, facts, ..AgentCounts::default() }, caller)
            .await
    }

    async fn count(&self, empty: AgentCounts, caller: Caller) -> Result<AgentCounts, Status> {
        let (raft, observed) = (self.raft.clone(), self.observed.clone());
        let next = move |counts: &mut AgentCounts, after| {
            raft.read(|state| counts.page(state, &observed, &caller, after))
        };
        let counts = tokio::task::spawn_blocking(move || take(empty, next)).await;
        counts.map_err(|_| Status::unavailable("the node is stopping"))
    }
}

#[cfg(test)]
mod tests {
    use fleet_control::test_records::agent;
    use fleet_core::Record;
    use fleet_proto::v1::agent::State as AgentState;

    use super::*;

    #[test]
    fn every_agent_is_counted_once() {
        for agents in [0, 1, PAGE - 1, PAGE, PAGE + 1, 3 * PAGE] {
            let state = State::restore((0..agents).map(agent).map(Box::new).map(Record::Agent));
            let observed = Observed::default();
            let counts = take(
                AgentCounts { named_max: NAMED_MAX, ..AgentCounts::default() },
                |counts, after| counts.page(&state, &observed, &Caller::Certificate, after),
            );
            let counted = counts.by_state.get(AgentState::Pending.as_str_name());
            assert_eq!(counted.map_or(0, |count| *count as usize), agents);
            let named = agents.min(NAMED_MAX);
            assert_eq!(counts.problems.len(), named + usize::from(agents > NAMED_MAX));
            assert_eq!(counts.more, agents - named);
        }
    }
}
