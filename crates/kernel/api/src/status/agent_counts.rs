//! Counts the agents by state, and collects their problems.
//!
//! The agents are read page by page, because apply waits while the state is read. If the cluster
//! changes meanwhile, the counts do not belong to a single moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use fleet_control::{
    auth::caller::Caller,
    leader::{Meters, Observed, homes::copies::Copies},
    lease::table::Leases,
};
use fleet_core::{Desired, State, scheduler::pending::waits_for_home};
use fleet_proto::{problems::reasons, v1::Problem};
use fleet_types::{AgentId, FleetName, SecretName};
use tokio::task::yield_now;

use super::{
    absences::Absences, memory_problems::RestWishes, overview::Facts, problems, returns::Returns,
};
use crate::{Api, home_waits::HomeWait};

/// Agents in a page. Reading a page takes less than a millisecond.
const PAGE: usize = 500;

/// The numbers of agents, with their problems.
#[derive(Default)]
pub(crate) struct AgentCounts {
    /// Number of agents in each state.
    pub(crate) by_state: BTreeMap<String, u32>,
    /// The problems of the agents.
    pub(crate) problems: Vec<Problem>,
    /// The nodes with agents that are to rest.
    pub(crate) rest_wishes: RestWishes,
    /// Fleets in which an agent has a budget of its own.
    pub(crate) with_agent_budgets: BTreeSet<FleetName>,
    /// Secrets without a value that running agents are to get.
    missing_secrets: BTreeSet<(FleetName, SecretName)>,
    absences: Arc<Absences>,
    returns: Arc<Returns>,
    leases: Arc<Leases>,
    meters: Arc<Meters>,
    copies: Arc<Copies>,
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
            let condition = observed.condition(state, agent, &self.leases, &self.meters);
            self.returns.note(&self.leases, agent, &condition);
            self.absences.follow_queue(observed, agent, &condition);
            let absence = self.absences.note(&self.leases, agent, &condition);
            let mut found = problems::of_agent(state, observed, agent, &condition, absence);
            if let Some(pending) =
                found.first_mut().filter(|it| it.reason == reasons::AGENT_PENDING)
                && waits_for_home(agent)
            {
                HomeWait::of(state, &self.copies, agent).explain(pending);
            }
            if let Some(facts) = &mut self.facts {
                facts.push((id.clone(), Facts::of(agent, seen_state, found.first(), observed)));
            }
            self.problems.extend(found);
            self.rest_wishes.note(agent);
            if agent.wanted().budgets().next().is_some() {
                self.with_agent_budgets.insert(id.fleet.clone());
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
///
/// Other tasks run between the pages. A thread for blocking work would not do, because `status`
/// must answer while slow disks or slow nodes hold all of those threads.
async fn take(
    mut counts: AgentCounts,
    next: impl Fn(&mut AgentCounts, Bound<AgentId>) -> Option<AgentId>,
) -> AgentCounts {
    let mut after = Bound::Unbounded;
    while let Some(last) = next(&mut counts, after) {
        after = Bound::Excluded(last);
        yield_now().await;
    }
    counts.absences.prune();
    counts.problems.extend(counts.missing_secrets.iter().map(problems::of_secret));
    // These problems name no node, so apply need not wait while they are completed.
    let no_nodes: State = State::default();
    for page in counts.problems.chunks_mut(PAGE) {
        page.iter_mut().for_each(|problem| problems::complete(&no_nodes, problem));
        yield_now().await;
    }
    counts
}

impl Api {
    /// Counts the agents that a caller sees.
    pub(crate) async fn count_agents(&self, caller: Caller) -> AgentCounts {
        self.count(AgentCounts::default(), caller).await
    }

    /// Counts like [`Api::count_agents`], and also returns the facts about each agent.
    pub(crate) async fn survey_agents(&self, caller: Caller) -> AgentCounts {
        let facts = Some(Vec::with_capacity(self.raft.read(|state| state.agents().len()) + PAGE));
        self.count(AgentCounts { facts, ..AgentCounts::default() }, caller).await
    }

    async fn count(&self, empty: AgentCounts, caller: Caller) -> AgentCounts {
        let empty: AgentCounts = AgentCounts {
            absences: self.board.absences.clone(),
            returns: self.board.returns.clone(),
            leases: self.leases.clone(),
            meters: self.meters.clone(),
            copies: self.copies.clone(),
            ..empty
        };
        let next = |counts: &mut AgentCounts, after| {
            self.raft.read(|state| counts.page(state, &self.observed, &caller, after))
        };
        take(empty, next).await
    }
}

#[cfg(test)]
mod tests {
    use fleet_control::test_records::agent;
    use fleet_core::Record;
    use fleet_proto::v1::agent::State as AgentState;

    use super::*;

    #[tokio::test]
    async fn every_agent_is_counted_once() {
        for agents in [0, 1, PAGE - 1, PAGE, PAGE + 1, 3 * PAGE] {
            let state = State::restore((0..agents).map(agent).map(Box::new).map(Record::Agent));
            let observed = Observed::default();
            let counts = take(AgentCounts::default(), |counts, after| {
                counts.page(&state, &observed, &Caller::Certificate, after)
            })
            .await;
            let counted = counts.by_state.get(AgentState::Pending.as_str_name());
            assert_eq!(counted.map_or(0, |count| *count as usize), agents);
            assert_eq!(counts.problems.len(), agents);
        }
    }
}
