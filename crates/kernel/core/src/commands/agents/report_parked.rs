//! Records that a host has parked agents, which means that it does not restart them by itself.
//!
//! Each agent is recorded once, until the agent or the epoch of its node changes.

use alloc::{boxed::Box, string::String, vec::Vec};

use fleet_types::{AgentId, Epoch, NodeId, Revision, limits::ENDED_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, EventKind},
    rejection::Rejection,
    state::State,
};

/// Records that hosts have parked agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportParked {
    /// Node that reports.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// The agents. Those that changed since, or are known to be parked, are ignored.
    pub agents: Vec<Parked>,
}

/// A parked agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parked {
    /// The agent.
    pub agent: AgentId,
    /// Revision of the agent that its host has carried out.
    pub revision: Revision,
    /// Number of the last start since the placement.
    pub start: u32,
    /// Description of the reason.
    pub why: String,
}

impl Apply for ReportParked {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        if self.agents.len() > ENDED_MAX {
            return Err(Rejection::LimitReached { what: "parked agents", limit: ENDED_MAX });
        }
        for parked in &self.agents {
            let agent = state.agent(&parked.agent);
            let Some(agent) = agent.filter(|it| is_news(state, it, self.node, parked.revision))
            else {
                continue;
            };
            let mut agent = agent.clone();
            if let Some(placement) = &mut agent.placement {
                placement.parked = Some(Box::new((agent.revision, self.epoch)));
            }
            state.put_agent(agent);
            let what = EventKind::AgentParked { start: parked.start, why: parked.why.clone() };
            state.record_event(context.now(), Some(self.node), Some(parked.agent.clone()), what);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Returns whether it is news that a node has parked an agent at the revision `since`.
pub(crate) fn is_news(state: &State, agent: &Agent, node: NodeId, since: Revision) -> bool {
    let here = agent.placement.as_ref().filter(|placement| placement.node == node);
    let told = state.nodes().get(&node).map(|node| (since, node.epoch));
    agent.revision == since
        && here.is_some_and(|placement| placement.parked.as_deref() != told.as_ref())
}

#[cfg(test)]
mod tests {
    use alloc::{string::ToString, vec, vec::Vec};

    use super::*;
    use crate::{
        commands::{Admission, Operation, Parked, RestartAgent, apply},
        tests::fixtures::{PLAIN, Size, asking, cluster, command, create, fleet, register, sized},
    };

    #[test]
    fn a_parked_agent_is_recorded_once_until_it_changes() {
        let size = Size { ports: 300, memory_gib: 4, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&[size, size]);
        create(
            &mut state,
            2_000,
            fleet(0),
            "a",
            Some(nodes[0]),
            asking(PLAIN),
            Admission::Unchecked,
        )
        .unwrap();
        let (id, agent) = state.agents().first_key_value().unwrap();
        let (id, first) = (id.clone(), agent.revision);
        let say = |state: &mut State, index, node, since, why: &str| {
            let epoch = state.nodes()[&node].epoch;
            let (agent, why) = (id.clone(), why.to_string());
            let agents = vec![Parked { agent, revision: since, start: 3, why }];
            let report = ReportParked { node, epoch, agents };
            apply(state, index, &command(Operation::ReportParked(report))).unwrap();
        };
        say(&mut state, 2_001, nodes[1], first, "by a node it is not on");
        say(&mut state, 2_002, nodes[0], first, "first");
        say(&mut state, 2_003, nodes[0], first, "again");
        let restart = Operation::RestartAgent(RestartAgent { agent: id.clone() });
        apply(&mut state, 2_004, &command(restart)).unwrap();
        say(&mut state, 2_005, nodes[0], first, "late");
        say(&mut state, 2_005, nodes[0], Revision(1), "of before");
        let second = state.agents()[&id].revision;
        say(&mut state, 2_006, nodes[0], second, "second");
        // The node gets a new epoch, as after a restart of the machine.
        register(&mut state, nodes[0], sized(size));
        say(&mut state, 2_007, nodes[0], second, "third");
        say(&mut state, 2_008, nodes[0], second, "again");
        let told = state.events().values().filter_map(|event| match &event.what {
            EventKind::AgentParked { start: 3, why } => Some(why.as_str()),
            _ => None,
        });
        assert_eq!(told.collect::<Vec<_>>(), ["first", "second", "third"]);
    }
}
