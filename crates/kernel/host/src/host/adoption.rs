//! Adopts the agents that an earlier daemon started.

use std::{collections::BTreeMap, sync::Arc};

use fleet_process::Child;
use fleet_proto::host::Assignment;
use fleet_types::{AgentClass, AgentId};

use crate::{
    agent::{Order, start_key::StartKey},
    assignments::freshness::AssignError,
    host::{Host, class_of},
};

/// A process that init reports.
pub(crate) trait Found {
    /// Returns whether the process was running when init reported it.
    fn runs(&self) -> bool;
}

impl Found for Child {
    fn runs(&self) -> bool {
        self.was_running()
    }
}

/// The reported processes, sorted by what happens to them.
pub(crate) struct Adoption<F> {
    /// For each assigned agent, the process that runs or else the one that was started last.
    pub(crate) adopted: BTreeMap<AgentId, (StartKey, F)>,
    /// Agents with further running processes, which must be killed.
    pub(crate) orphans: Vec<AgentId>,
    /// Ended processes that init must forget. Otherwise a later daemon would take one of them for
    /// the last run of its agent.
    pub(crate) ended: Vec<F>,
}

/// Sorts the reported processes.
pub(crate) fn sort<F: Found>(
    found: impl IntoIterator<Item = (StartKey, F)>,
    assigned: &BTreeMap<AgentId, Arc<Assignment>>,
) -> Adoption<F> {
    let is_assigned =
        |(key, _): &(StartKey, F)| assigned.get(&key.agent).is_some_and(|it| key.is_of(it));
    let (mut wanted, mut unused): (Vec<_>, Vec<_>) = found.into_iter().partition(is_assigned);
    // The map keeps the last process of each agent, so that a running one wins.
    wanted.sort_by_key(|(key, process)| (process.runs(), key.start));
    let mut adopted = BTreeMap::new();
    for (key, process) in wanted {
        unused.extend(adopted.insert(key.agent.clone(), (key, process)));
    }
    let (running, ended): (Vec<_>, Vec<_>) =
        unused.into_iter().partition(|(_, process)| process.runs());
    let orphans = running.into_iter().map(|(key, _)| key.agent).collect();
    let ended = ended.into_iter().map(|(_, process)| process).collect();
    Adoption { adopted, orphans, ended }
}

impl Host {
    /// Adopts the agents of one class that an earlier daemon started, if their lease is still in
    /// force. Kills running agents that are not assigned.
    pub(super) async fn adopt(&self, of: AgentClass) -> Result<(), AssignError> {
        let context = self.class_context(of);
        let Some(lease) = context.guard.current() else {
            context.remove_empty_groups();
            return Ok(());
        };
        let found = context.launcher.found().await?;
        context.remove_empty_groups();
        let mut state = self.state.lock().expect("no holder panics");
        let mut assigned = BTreeMap::new();
        // Agents of other classes outlast the node's lease, so that their assignments may have a
        // later epoch than their start.
        if state.assignments.epoch == lease.epoch.0 || of > AgentClass::Strict {
            let all = state.assignments.agents.iter().chain(&state.assignments.leaving);
            let of_class = all.filter(|(_, assigned)| class_of(assigned) == of);
            assigned.extend(of_class.map(|(id, assigned)| (id.clone(), assigned.clone())));
        }
        if of == AgentClass::Strict {
            state.epoch = lease.epoch;
        }
        let found = found.into_iter().filter_map(|child| match child.key().parse::<StartKey>() {
            // A helper ends by itself, and does not stand for its agent.
            Ok(key) if key.start == 0 => {
                context.launcher.forget(&child);
                None
            }
            Ok(key) => Some((key, child)),
            Err(()) => {
                tracing::error!(key = child.key(), "init reports a process with an unknown key");
                None
            }
        });
        let Adoption { mut adopted, orphans, ended } = sort(found, &assigned);
        for agent in orphans {
            self.agent_group(of, &agent).kill()?;
        }
        ended.iter().for_each(|child| context.launcher.forget(child));
        let _batch = self.shared.start_queue.batch();
        for (id, assignment) in assigned {
            let child = adopted.remove(&id);
            let group = self.agent_group(of, &id);
            // Without the latest assignments, an agent that does not run here may run on another
            // node. Wait for the leader to assign it again.
            let is_certain = state.assignments.epoch == lease.epoch.0 && state.ledger.is_whole();
            if child.is_none() && !is_certain {
                group.kill()?;
                continue;
            }
            // An ended process sends nothing, but other processes may have outlived it in a stop.
            let has_leftovers = || group.is_empty().is_ok_and(|is_empty| !is_empty);
            if child.as_ref().is_some_and(|(_, child)| child.was_running() || has_leftovers())
                && let Err(error) = context.guard.cover_adopted(&group)
            {
                tracing::error!(agent = %id, %error, "cannot renew an adopted agent's egress lease; restarting it");
                group.kill()?;
            }
            let is_leaving = state.assignments.leaving.contains_key(&id);
            if is_leaving && child.is_none() {
                group.kill()?;
                continue;
            }
            self.start_task(&mut state, id.clone(), assignment, child);
            if is_leaving && let Some(running) = state.agents.get_mut(&id) {
                running.removed = running.orders.try_send(Order::Remove).is_ok();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[derive(Debug, PartialEq)]
    struct Process(u32, bool);

    impl Found for Process {
        fn runs(&self) -> bool {
            self.1
        }
    }

    fn of(agent: &str, generation: u64, start: u32) -> StartKey {
        let agent = agent.parse().unwrap();
        StartKey { agent, generation, restarts: 0, start, salt: 0, uid: 7, log: None }
    }

    #[test]
    fn running_processes_are_adopted_and_ended_ones_forgotten() {
        let agents = ["f/a", "f/b", "f/c"].map(|name| name.parse::<AgentId>().unwrap());
        let assigned = agents[..2].iter().map(|id| {
            let (fleet, agent) = (id.fleet.to_string(), id.agent.to_string());
            (
                id.clone(),
                Assignment { fleet, agent, generation: 2, uid: 7, ..Default::default() }.into(),
            )
        });
        let found = [
            // This process started after the count of starts had begun again.
            (of("f/a", 2, 1), Process(1, true)),
            (of("f/a", 2, 5), Process(2, false)),
            (of("f/a", 1, 9), Process(3, false)),
            (of("f/b", 2, 1), Process(4, false)),
            (of("f/b", 2, 2), Process(5, false)),
            (of("f/c", 1, 1), Process(6, true)),
            (of("f/c", 1, 2), Process(7, false)),
        ];
        let sorted = sort(found, &assigned.collect());
        let adopted: Vec<u32> = sorted.adopted.values().map(|(_, process)| process.0).collect();
        assert_eq!(adopted, [1, 5]);
        assert_eq!(sorted.orphans, agents[2..]);
        let ended: BTreeSet<u32> = sorted.ended.iter().map(|process| process.0).collect();
        assert_eq!(ended, BTreeSet::from([2, 3, 4, 7]));
    }
}
