//! Says why an agent waits for its HOME, and what an operator loses by ending the wait.

use fleet_control::leader::homes::copies::Copies;
use fleet_core::{Agent, HomeMode, NodeStatus, State};
use fleet_proto::{convert::placement::seconds, v1::Problem};
use fleet_types::{NodeId, Timestamp};

use crate::node_names::node_name;

/// An agent that waits for its HOME, with the best state within reach.
pub(crate) struct HomeWait<'a> {
    state: &'a State,
    agent: &'a Agent,
    /// The node with that state, and the time at which the state was current; 0 if unknown.
    best: Option<(NodeId, Timestamp)>,
    is_damaged: bool,
}

impl<'a> HomeWait<'a> {
    pub(crate) fn of(state: &'a State, copies: &Copies, agent: &'a Agent) -> Self {
        let best = copies.known(state, [&agent.id].into_iter()).best_for(state, &agent.id);
        let is_best = |node: NodeId| best.is_some_and(|it| it.0 == node);
        let is_damaged = copies.of(agent).iter().any(|it| is_best(it.node) && it.report.is_damaged);
        Self { state, agent, best, is_damaged }
    }

    fn is_up(&self, node: NodeId) -> bool {
        let node = self.state.nodes().get(&node);
        node.is_some_and(|it| it.status == NodeStatus::Active && it.health.absent_since.is_none())
    }

    /// Says why no copy will do.
    fn flaw_of_copies(&self) -> String {
        let writes = self.agent.writes();
        let listed: &[NodeId] = writes.list.as_ref().map_or(&[], |list| &list.nodes);
        let has_listed: bool = self.best.is_some_and(|(node, _)| listed.contains(&node));
        if let Some(keeper) = listed.first().filter(|_| !has_listed) {
            let fate = if self.is_up(*keeper) { "reports no copy" } else { "is out of reach" };
            let keeper: String = node_name(self.state, *keeper);
            return format!("its keeper {keeper}, which had all acknowledged writes, {fate}");
        }
        let is_exact: bool = self.agent.spec.wants.home.mode() == HomeMode::Exact;
        match self.best {
            None => "no other node has a copy",
            Some(_) if self.is_damaged => "the best copy is damaged",
            Some(_) if writes.are_uncopied => "no copy is sure to have all acknowledged writes",
            Some(_) if is_exact => "`home: exact` accepts no copy",
            Some(_) if has_listed => "the copy is older than it allows",
            Some(_) => "the copy is older than it allows, or may lack acknowledged writes",
        }
        .into()
    }

    /// Returns the cause of the wait; none unless the agent has run on a node of this cluster.
    pub(crate) fn cause(&self) -> Option<String> {
        let (node, _) = self.agent.former.filter(|(_, generation)| generation.0 > 0)?;
        let name = &self.state.nodes().get(&node)?.name;
        let fate = if self.is_up(node) { "lacks its newest HOME" } else { "is down" };
        Some(format!("its node {name} {fate}, and {}", self.flaw_of_copies()))
    }

    /// Describes the state with which the agent would start if an operator accepted the loss.
    pub(crate) fn fallback(&self) -> String {
        let Some((node, current)) = self.best else { return "an empty HOME".into() };
        let node: String = node_name(self.state, node);
        if self.is_damaged {
            return format!("the damaged copy on {node}, in which some files are wrong or missing");
        }
        if current == Timestamp(0) {
            return format!("the earlier HOME on {node}, whose age is unknown");
        }
        let Agent { left, created, .. } = self.agent;
        let left: Timestamp = if *left == Timestamp(0) { *created } else { *left };
        let behind = seconds(left.0.saturating_sub(current.0));
        format!("the copy on {node}, which lacks at most the last {behind}")
    }

    /// Writes the cause, and the cost of each choice, into the agent's `AGENT_PENDING`.
    pub(crate) fn explain(&self, pending: &mut Problem) {
        let id = &self.agent.id;
        if let Some(cause) = self.cause() {
            pending.message = format!("agent {id} waits: {cause}");
        }
        pending.action = format!(
            "bring back a node with its newest HOME, which loses nothing; or \
             `fleet-cluster agent home accept {id}` starts it now with {}",
            self.fallback()
        );
    }
}
