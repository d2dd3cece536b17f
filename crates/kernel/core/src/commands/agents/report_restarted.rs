//! Records that a host restarts agents after an exit, or has killed agents that it had to stop.
//! Each exit is recorded once.

use alloc::{string::String, vec::Vec};

use fleet_types::{AgentId, Epoch, Generation, NodeId, Timestamp, limits::ENDED_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Agent, EventKind},
    rejection::Rejection,
    state::State,
};

/// Records that hosts restart agents after an exit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportRestarted {
    /// Node that reports.
    pub node: NodeId,
    /// Epoch of the node.
    pub epoch: Epoch,
    /// The agents. Those with another generation by now, and known exits, are ignored.
    pub agents: Vec<Restarted>,
    /// True if the exits are those of planned stops that needed SIGKILL.
    pub killed: bool,
}

/// An agent that exited and is restarted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restarted {
    /// The agent.
    pub agent: AgentId,
    /// Generation of the agent.
    pub generation: Generation,
    /// Number of the start that ended, counted since the placement.
    pub start: u32,
    /// Time of the exit on the node's clock, which identifies the exit.
    pub ended: Timestamp,
    /// Description of the exit.
    pub why: String,
}

impl Apply for ReportRestarted {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_epoch(self.node, self.epoch)?;
        if self.agents.len() > ENDED_MAX {
            return Err(Rejection::LimitReached { what: "restarted agents", limit: ENDED_MAX });
        }
        for ended in &self.agents {
            let agent =
                state.agent(&ended.agent).filter(|agent| agent.generation == ended.generation);
            let Some(agent) = agent.filter(|it| is_news(it, self.node, ended.ended)) else {
                continue;
            };
            let mut agent = agent.clone();
            if let Some(placement) = &mut agent.placement {
                placement.restarted = ended.ended;
            }
            state.put_agent(agent);
            let why: String = ended.why.clone();
            let what = match self.killed {
                true => EventKind::AgentKilled { why },
                false => EventKind::AgentRestarted { start: ended.start, why },
            };
            state.record_event(context.now(), Some(self.node), Some(ended.agent.clone()), what);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Returns whether it is news that a node restarts an agent after an exit at the time `ended`.
pub(crate) fn is_news(agent: &Agent, node: NodeId, ended: Timestamp) -> bool {
    let here = agent.placement.as_ref().filter(|placement| placement.node == node);
    here.is_some_and(|placement| placement.restarted != ended)
}

#[cfg(test)]
mod tests {
    use alloc::{string::ToString, vec, vec::Vec};

    use fleet_types::Generation;

    use super::*;
    use crate::{
        commands::{Admission, Operation, Restarted, apply},
        tests::fixtures::{PLAIN, Size, asking, cluster, command, create, fleet, register, sized},
    };

    #[test]
    fn a_restart_is_recorded_once_for_each_exit() {
        let size = Size { ports: 300, memory_gib: 4, rack: 0, version: 1 };
        let (mut state, nodes) = cluster(&[size, size]);
        let (on, plain) = (Some(nodes[0]), asking(PLAIN));
        create(&mut state, 2_000, fleet(0), "a", on, plain, Admission::Unchecked).unwrap();
        let id = state.agents().keys().next().unwrap().clone();
        let say = |state: &mut State, index, node, generation, ended, why: &str| {
            let epoch = state.nodes()[&node].epoch;
            let (agent, generation, ended) = (id.clone(), Generation(generation), Timestamp(ended));
            let killed: bool = why.starts_with("kill");
            let why = why.to_string();
            let agents = vec![Restarted { agent, generation, start: 1, ended, why }];
            let report =
                Operation::ReportRestarted(ReportRestarted { node, epoch, agents, killed });
            apply(state, index, &command(report)).unwrap();
        };
        say(&mut state, 2_001, nodes[1], 1, 1, "by a node it is not on");
        say(&mut state, 2_002, nodes[0], 2, 1, "of another generation");
        say(&mut state, 2_003, nodes[0], 1, 1, "first");
        say(&mut state, 2_004, nodes[0], 1, 1, "again");
        say(&mut state, 2_005, nodes[0], 1, 2, "second");
        // A node that was cut off for a long time reports everything again.
        register(&mut state, nodes[0], sized(size));
        say(&mut state, 2_007, nodes[0], 1, 2, "again");
        say(&mut state, 2_008, nodes[0], 1, 3, "third");
        say(&mut state, 2_009, nodes[0], 1, 4, "killed");
        say(&mut state, 2_010, nodes[0], 1, 4, "killed again");
        let last = &state.events().last_key_value().unwrap().1.what;
        assert_eq!(*last, EventKind::AgentKilled { why: "killed".into() });
        let told = state.events().values().filter_map(|event| match &event.what {
            EventKind::AgentRestarted { why, .. } => Some(why.as_str()),
            _ => None,
        });
        assert_eq!(told.collect::<Vec<_>>(), ["first", "second", "third"]);
    }
}
