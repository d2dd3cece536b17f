//! Names the agents whose acknowledgements wait for a copy, or leave without one.

use std::{collections::BTreeMap, time::Duration};

use fleet_control::{auth::caller::Caller, leader::homes::copies::Found};
use fleet_core::{Agent, HomeMode, State};
use fleet_proto::{
    problems::{LOSS, reasons},
    resource,
    v1::{Problem, UncopiedAnswers},
};
use fleet_text::words::duration;
use fleet_types::{AgentId, NodeId};

use super::problems::problem;
use crate::{Api, node_names::node_name};

/// Time for which an acknowledgement without a copy is a problem, in milliseconds. The time is
/// below the delay of notifiers, so that a single exception wakes nobody.
const SHOWN_MS: u64 = 50_000;
/// Wait for a copy from which on it is a problem. The leader replaces a keeper within this time.
const HELD_SHOWN: Duration = Duration::from_secs(10);

/// Describes a risk. Only a node that takes calls reports the `answers`.
fn describe_risk(id: &AgentId, answers: Option<&UncopiedAnswers>) -> Problem {
    let deed: String = match answers {
        Some(UncopiedAnswers { count, cause, .. }) => format!(
            "has acknowledged messages that only its own node had ({count} so far), because {cause}"
        ),
        None => "acknowledges messages that no keeper is sure to have".into(),
    };
    let message: String =
        format!("agent {id} {deed}; the loss of that node could lose such messages");
    let action: &str = "`fleet-cluster agent get` shows the keeper, and why its copy is late; \
                        without a keeper, bring a second node back";
    Problem { subject: resource::agent(id), ..problem(reasons::ANSWERS_UNCOPIED, message, action) }
}

fn describe_loss(state: &State, agent: &Agent, node: NodeId) -> Problem {
    let id: &AgentId = &agent.id;
    let name: String = state.nodes().get(&node).map_or(node.to_string(), |it| it.name.to_string());
    let is_setback = agent.writes().newer_on == Some(node) && agent.writes().given_up.round > 0;
    let cause: String = match is_setback {
        true => format!(
            "its disk went back in time while the newer copy on node {name} was out of reach"
        ),
        false => format!("no copy within reach was sure to have them when node {name} was lost"),
    };
    let message: String = format!("agent {id} {LOSS}, because {cause}");
    let action = &format!(
        "while that node is up, `fleet-cluster agent home list {id}` shows the HOME with the \
         messages; `fleet-cluster agent home dismiss {id}` ends this problem, and `--all` ends it \
         for all agents"
    );
    Problem {
        subject: resource::agent(id),
        is_loss: true,
        ..problem(reasons::ANSWERS_UNCOPIED, message, action)
    }
}

impl Api {
    /// Says why the keepers of an agent have not ended the wait of its acknowledgements.
    fn cause_of_wait(&self, state: &State, agent: &Agent) -> String {
        let copies: Vec<Found> = self.copies.of(agent);
        let of_keeper = |node: NodeId| {
            let name: String = node_name(state, node);
            let copy = copies.iter().find(|it| it.node == node && it.report.is_copy);
            match copy.map(|it| it.report.problem.as_str()).unwrap_or_default() {
                "" => format!("the keeper {name} has not confirmed it yet"),
                why => format!("the keeper {name} cannot update it: {why}"),
            }
        };
        let keepers: Vec<NodeId> = self.copies.keepers(state, agent).unwrap_or_default();
        match keepers.is_empty() {
            true => "no other node can take it".into(),
            false => keepers.into_iter().map(of_keeper).collect::<Vec<String>>().join("; "),
        }
    }

    fn describe_held(&self, state: &State, agent: &Agent, held: Duration) -> Problem {
        let (id, cause): (&AgentId, String) = (&agent.id, self.cause_of_wait(state, agent));
        let held: String = duration(held.as_secs());
        let message: String =
            format!("the answers of agent {id} have waited {held} for a copy of its HOME; {cause}");
        let action: String = format!(
            "remove that cause, which loses nothing; or let the agent answer without \
             a copy, so that the loss of its node loses these writes: `fleet-cluster agent update \
             {id} --home loose`"
        );
        Problem { subject: resource::agent(id), ..problem(reasons::ANSWERS_HELD, message, &action) }
    }

    /// Returns a problem for each agent that may have lost messages, waits for a copy, or answers
    /// without one.
    ///
    /// A cluster of one node has no such risk, because it never has copies.
    pub(crate) fn uncopied_problems(&self, state: &State, caller: &Caller) -> Vec<Problem> {
        let reported: BTreeMap<AgentId, UncopiedAnswers> = self.copies.uncopied();
        let mut losses: Vec<Problem> = Vec::new();
        let mut risks: Vec<Problem> = Vec::new();
        for agent in state.agents().values().filter(|it| caller.sees(&it.id.fleet)) {
            let answers: Option<&UncopiedAnswers> = reported.get(&agent.id);
            let is_at_risk: bool = answers.is_some_and(|it| it.age_ms < SHOWN_MS)
                || agent.writes().are_uncopied && agent.placement.is_some();
            match agent.writes().loss {
                Some((node, _)) => losses.push(describe_loss(state, agent, node)),
                None if agent.spec.wants.home.mode() == HomeMode::Local => {}
                None if is_at_risk && state.nodes().len() > 1 => {
                    risks.push(describe_risk(&agent.id, answers));
                }
                None => {}
            }
        }
        let held = self.copies.held(state, HELD_SHOWN).into_iter();
        let held = held.filter(|(agent, _)| caller.sees(&agent.id.fleet));
        losses.extend(held.map(|(agent, held)| self.describe_held(state, agent, held)));
        losses.extend(risks);
        losses
    }
}
