//! Carries the requests of the policies to the loop that moves agents, and its waits to `status`.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use fleet_core::{
    Cause, State,
    scheduler::moves::{Failures, Request, Wait},
};
use fleet_types::{AgentId, NodeId};

/// The reason why a move has not begun.
#[derive(Clone, Debug)]
pub(super) enum Delay {
    /// The move is not planned.
    Plan(Wait),
    /// This node has no current copy yet.
    Copy(NodeId),
    /// The agent works, or may work. The words follow the agent's name.
    Work(String),
}

/// The latest requests of the policies.
#[derive(Clone, Default, PartialEq)]
pub(in crate::leader) struct Requests {
    pub(in crate::leader) sick: Vec<Request>,
    pub(in crate::leader) failures: Failures,
}

/// The moves that this leader wants, and has not begun.
#[derive(Default)]
pub struct Moves {
    requests: Mutex<Requests>,
    delays: Mutex<Vec<(Cause, AgentId, Delay)>>,
    speeding_drains: Mutex<BTreeSet<NodeId>>,
}

impl Moves {
    pub(in crate::leader) fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().expect("no holder panics")
    }

    pub(super) fn delays(&self) -> MutexGuard<'_, Vec<(Cause, AgentId, Delay)>> {
        self.delays.lock().expect("no holder panics")
    }

    /// Returns the nodes whose drains may exceed their pace while agents move quickly.
    pub(super) fn speeding_drains(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.speeding_drains.lock().expect("no holder panics")
    }

    /// Notes whether the drain of a node may exceed its pace while agents move quickly.
    pub fn let_drain_speed_up(&self, node: NodeId, may_speed_up: bool) {
        let drains: &mut BTreeSet<NodeId> = &mut self.speeding_drains();
        drains.remove(&node);
        drains.extend(may_speed_up.then_some(node));
    }

    pub(super) fn clear(&self) {
        self.speeding_drains().clear();
        *self.requests() = Requests::default();
        self.delays().clear();
    }

    /// Returns the first of some agents of a sick node that no other node can take.
    pub(in crate::leader) fn without_room(&self, requests: &[Request]) -> Option<AgentId> {
        let delays = self.delays();
        let homeless = delays.iter().filter(|it| matches!(it.2, Delay::Plan(Wait::NoRoom)));
        homeless.map(|it| &it.1).find(|id| requests.iter().any(|it| it.agent == **id)).cloned()
    }

    /// Returns the agents of drained nodes that no other node can take.
    pub fn stuck_in_drains(&self) -> Vec<AgentId> {
        let delays = self.delays();
        let stuck =
            delays.iter().filter(|it| matches!(it, (Cause::Drain, _, Delay::Plan(Wait::NoRoom))));
        stuck.map(|it| it.1.clone()).collect()
    }

    /// Returns the moves that wait, the most urgent first. The words follow the agent's name.
    pub fn waits(&self, state: &State) -> Vec<(AgentId, Cause, String)> {
        let describe = |delay: &Delay| match delay {
            Delay::Plan(Wait::NoRoom) => "waits, because no other node can take it".into(),
            Delay::Plan(Wait::Pace) => "waits until earlier moves have ended".into(),
            Delay::Plan(Wait::Incident) => {
                "waits while three similar agents try other nodes, in case of an outage".into()
            }
            Delay::Copy(to) => {
                let name = state.nodes().get(to).map_or("its next node", |it| it.name.as_str());
                format!("stays until {name} has a current copy of its HOME")
            }
            Delay::Work(words) => words.clone(),
        };
        self.delays().iter().map(|(cause, id, why)| (id.clone(), *cause, describe(why))).collect()
    }
}
