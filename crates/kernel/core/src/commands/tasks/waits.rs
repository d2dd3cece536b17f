//! Finds out whether a delegated task would close a circle of agents that wait for each other.
//!
//! An agent waits for the open tasks that it has delegated from a task or from a chat. A task for a
//! group blocks its caller only if all members are blocked.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{AgentId, AgentName, Group};

use crate::{commands::SubmitTasks, model::Task, rules::RULES_OF_QUEUES, state::State};

/// Most waits that one search follows. A circle beyond them ends with a timeout.
const WAITS_MAX: usize = 4_000;

/// The recipient of a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Party<'a> {
    Agent(&'a AgentId),
    Group(&'a Group),
}

impl<'a> Party<'a> {
    fn of(task: &'a Task) -> Self {
        task.waits_in().map_or(Self::Agent(&task.agent), Self::Group)
    }
}

/// The parties that a new task depends on, each with the parties that it waits for.
struct Waits<'a>(BTreeMap<Party<'a>, BTreeSet<Party<'a>>>);

/// Returns the recipients of the tasks that an agent waits for. Each read lowers `left`.
fn awaited_by<'a>(
    state: &'a State,
    rules: u32,
    agent: &'a AgentId,
    left: &mut usize,
    is_in_chat: &mut impl FnMut(&AgentId) -> bool,
) -> Vec<Party<'a>> {
    if rules < RULES_OF_QUEUES {
        let children = state.open_tasks(agent).flat_map(|task| state.open_children(task.id));
        return children.map(Party::of).collect();
    }
    let delegated = state.delegated_by(agent).take(*left).inspect(|_| *left -= 1);
    let awaited = delegated.filter(|task| match task.parent() {
        Some(id) => state.task(id).is_some_and(|parent| parent.is_open() && parent.agent == *agent),
        None => is_in_chat(agent),
    });
    awaited.map(Party::of).collect()
}

impl<'a> Waits<'a> {
    /// `takers` has the members of `first` that take messages, which the state does not know.
    fn explore(
        state: &'a State,
        rules: u32,
        first: Party<'a>,
        takers: &[AgentName],
        mut is_in_chat: impl FnMut(&AgentId) -> bool,
    ) -> Self {
        let takers: BTreeSet<&AgentName> = takers.iter().collect();
        let mut waits: Self = Self(BTreeMap::new());
        let mut left: usize = if rules < RULES_OF_QUEUES { usize::MAX } else { WAITS_MAX };
        let mut unvisited: Vec<Party> = Vec::from([first]);
        while let Some(party) = unvisited.pop() {
            if waits.0.contains_key(&party) {
                continue;
            }
            let next: Vec<Party> = match party {
                _ if left == 0 => Vec::new(),
                Party::Agent(agent) => awaited_by(state, rules, agent, &mut left, &mut is_in_chat),
                Party::Group(group) => {
                    let members = state.members_of(group).take(WAITS_MAX);
                    members
                        .inspect(|_| left = left.saturating_sub(1))
                        .filter(|it| party != first || takers.contains(&it.id.agent))
                        .map(|it| Party::Agent(&it.id))
                        .collect()
                }
            };
            unvisited.extend(&next);
            waits.0.insert(party, next.into_iter().collect());
        }
        waits
    }

    /// Removes the parties that can finish their work while `caller` waits.
    fn retain_blocked(&mut self, caller: Party<'a>) {
        let mut waiters: BTreeMap<Party, Vec<Party>> = BTreeMap::new();
        for (party, awaited) in &self.0 {
            awaited.iter().for_each(|other| waiters.entry(*other).or_default().push(*party));
        }
        let mut free: Vec<Party> =
            self.0.iter().filter(|(_, awaited)| awaited.is_empty()).map(|(it, _)| *it).collect();
        while let Some(party) = free.pop() {
            if party == caller {
                continue;
            }
            self.0.remove(&party);
            for waiter in waiters.remove(&party).unwrap_or_default() {
                let Some(awaited) = self.0.get_mut(&waiter) else { continue };
                awaited.remove(&party);
                if awaited.is_empty() || matches!(waiter, Party::Group(_)) {
                    free.push(waiter);
                }
            }
        }
    }

    /// Returns the agents on a way from `first` to `last`.
    fn path(&self, first: Party<'a>, last: Party<'a>) -> Option<Vec<AgentId>> {
        let mut previous: BTreeMap<Party, Option<Party>> = BTreeMap::from([(first, None)]);
        let mut unvisited: Vec<Party> = Vec::from([first]);
        while !previous.contains_key(&last) {
            let party: Party = unvisited.pop()?;
            for next in self.0.get(&party).into_iter().flatten() {
                previous.entry(*next).or_insert_with(|| {
                    unvisited.push(*next);
                    Some(party)
                });
            }
        }
        let back = core::iter::successors(Some(last), |party| *previous.get(party)?);
        let agent = |party| if let Party::Agent(id) = party { Some(id.clone()) } else { None };
        let mut path: Vec<AgentId> = back.filter_map(agent).collect();
        path.reverse();
        Some(path)
    }
}

impl SubmitTasks {
    fn party<'a>(&'a self, recipient: &'a AgentId) -> Party<'a> {
        self.terms.shared_by().map_or(Party::Agent(recipient), Party::Group)
    }

    /// Returns the value for [`SubmitTasks::idle_callers`], from the reports of the hosts.
    pub fn find_idle_callers(
        &self,
        state: &State,
        is_in_chat: impl Fn(&AgentId) -> bool,
    ) -> Vec<AgentId> {
        let Some(agent) = self.agents.first().cloned() else { return Vec::new() };
        let recipient: AgentId = AgentId { fleet: self.fleet.clone(), agent };
        let mut idle: BTreeSet<AgentId> = BTreeSet::new();
        Waits::explore(state, RULES_OF_QUEUES, self.party(&recipient), &self.agents, |agent| {
            let waits: bool = is_in_chat(agent);
            idle.extend((!waits).then(|| agent.clone()));
            waits
        });
        idle.into_iter().collect()
    }

    /// Returns the agents from the recipient to `caller` if each of them would wait for the next.
    pub(in crate::commands) fn waiting_path(
        &self,
        state: &State,
        rules: u32,
        recipient: &AgentId,
        caller: &AgentId,
    ) -> Option<Vec<AgentId>> {
        let first: Party = self.party(recipient);
        let is_in_chat = |agent: &AgentId| self.idle_callers.binary_search(agent).is_err();
        let mut waits: Waits = Waits::explore(state, rules, first, &self.agents, is_in_chat);
        waits.retain_blocked(Party::Agent(caller));
        waits.path(first, Party::Agent(caller))
    }
}
