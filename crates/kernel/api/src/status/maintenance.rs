//! Follows a drain from the departure of its last agent until the node is open again, and names
//! closed nodes in the advice of the problems that they would solve.
//!
//! All steps have the reason `NODE_DRAINING`, so that a script ignores a maintenance by one reason.

use fleet_core::{
    Agent, EventKind, Node, NodeStatus, Schedulable, State,
    model::NodeNews,
    scheduler::{
        explain::{Obstacle, Verdict, verdict},
        pending::{waits_for_home, waits_for_its_node},
    },
};
use fleet_proto::{problems::reasons, v1::Problem};
use fleet_text::words::number_of;

use super::{
    causes::{agent_of, node_of},
    problems::{about_node, problem},
};
use crate::Api;

/// Most closed nodes that one status examines, because each can cost a pass over all agents.
const EXAMINED_MAX: usize = 8;
/// Key of the label with which an operator says that a node only votes.
const WITNESS_LABEL: &str = "witness";

fn runs(node: &Node) -> bool {
    node.status == NodeStatus::Active && !node.is_shut_down
}

fn is_witness(node: &Node) -> bool {
    node.report.as_ref().is_some_and(|it| it.labels.get(WITNESS_LABEL) == Some("true"))
}

/// Returns whether the machine of a node has booted since its drain began.
fn has_rebooted(state: &State, node: &Node) -> bool {
    let own = state.node_events().filter(|it| it.node == Some(node.id)).map(|it| &it.what);
    own.take_while(|it| !matches!(it, EventKind::NodeScheduling { .. }))
        .any(|it| *it == EventKind::NodeNews(NodeNews::Rebooted))
}

impl Api {
    /// Describes a drained node that has no agents left.
    fn of_empty_node(&self, state: &State, node: &Node, is_examined: bool) -> Problem {
        let Node { id, name, .. } = node;
        let step = |words: &str, detail: &str, action: &str, verb: &str| Problem {
            title: format!("{name} {words}"),
            command: format!("fleet-cluster node {verb} {name}"),
            ..problem(
                reasons::NODE_DRAINING,
                format!("node {id} ({name}) {words}; {detail}"),
                action,
            )
        };
        let open: String = format!("`fleet-cluster node uncordon {name}`");
        let idle: &str = "it takes no agents";
        let homes: usize = self.copies.count_awaited_by_drain(state, *id);
        if homes > 0 {
            let detail: String = format!("other nodes still fetch {}", number_of(homes, "HOME"));
            return step("is being drained", &detail, "keep its machine on, and wait", "get");
        }
        if has_rebooted(state, node) {
            let action: String = format!("end the maintenance with {open}");
            return step("has booted again, and is still drained", idle, &action, "uncordon");
        }
        let check = is_examined.then(|| self.check_shutdown(state, *id, &self.not_renewing(state)));
        match check.map(|it| it.obstacles.join("; ")).as_deref() {
            Some("") => {
                let action: String = format!("do the maintenance, and end it with {open}");
                step("is drained, and its machine may stop", idle, &action, "may-stop")
            }
            Some(obstacles) => {
                let action: String = format!("wait until that is over, or give up with {open}");
                step("is drained, but its machine must stay on", obstacles, &action, "may-stop")
            }
            None => {
                let action: String = format!(
                    "`fleet-cluster node may-stop {name}` says whether its machine may stop, and \
                     {open} ends the maintenance"
                );
                step("is drained", idle, &action, "may-stop")
            }
        }
    }

    /// Returns a problem for each drained node that runs without agents, unless the node is a
    /// witness, which stays drained for good.
    pub(crate) fn drained_problems(&self, state: &State) -> Vec<Problem> {
        let drained = state.nodes().values().filter(|it| it.schedulable == Schedulable::Draining);
        let drained = drained.filter(|it| !is_witness(it));
        let empty = drained.filter(|it| runs(it) && state.placed_on(it.id).len() == 0);
        let described = empty.enumerate().map(|(position, node)| {
            about_node(node.id, self.of_empty_node(state, node, position < EXAMINED_MAX))
        });
        described.collect()
    }
}

/// Returns whether a problem would ease if a `closed` node took agents again.
///
/// No problem of a copy would, because a closed node keeps copies while no other node can.
fn would_help(state: &State, problem: &Problem, closed: &Node) -> bool {
    let suits = |agent: &Agent| {
        verdict(state, agent, closed)
            == Verdict::Hindered(vec![Obstacle::NotOpen(closed.schedulable)])
    };
    match problem.reason.as_str() {
        reasons::NODE_FENCED | reasons::NODE_CROWDED | reasons::NODE_MEMORY_LOW => {
            node_of(state, problem).is_some_and(|it| it.schedulable == Schedulable::Open)
        }
        reasons::AGENT_PENDING => agent_of(state, problem)
            .is_some_and(|it| !waits_for_home(it) && !waits_for_its_node(state, it) && suits(it)),
        _ => false,
    }
}

/// Adds the drained and cordoned nodes to the advice. The problems must have their titles.
pub(crate) fn advise(state: &State, problems: &mut [Problem]) {
    let closed = state.nodes().values().filter(|it| it.schedulable != Schedulable::Open);
    let closed = closed.filter(|it| runs(it)).take(EXAMINED_MAX).collect::<Vec<_>>();
    for problem in problems {
        if problem.reason == reasons::NODE_FENCED
            && let Some(Node { name, schedulable: Schedulable::Draining, .. }) =
                node_of(state, problem)
        {
            problem.title = format!("{name} is down, and still drained");
            problem.action +=
                &format!("; once it runs, `fleet-cluster node uncordon {name}` ends the drain");
        } else if let Some(node) = closed.iter().find(|it| would_help(state, problem, it)) {
            let name = &node.name;
            problem.action += &format!(
                "; {name} runs, and would take agents after `fleet-cluster node uncordon {name}`"
            );
        }
    }
}
