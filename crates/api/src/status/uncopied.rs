//! Names the agents whose acknowledgements leave without a copy.

use std::collections::BTreeMap;

use fleet_control::auth::caller::Caller;
use fleet_core::{Agent, State};
use fleet_proto::{
    problems::LOSS,
    resource,
    v1::{Problem, UncopiedAnswers},
};
use fleet_types::{AgentId, NodeId};

use super::problems::problem;
use crate::Api;

/// Time for which an acknowledgement without a copy is a problem, in milliseconds. The time is
/// below the delay of notifiers, so that a single exception wakes nobody.
const SHOWN_MS: u64 = 50_000;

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
                        without a keeper, bring a second node back, end its drain, or finish \
                        its upgrade";
    Problem { subject: resource::agent(id), ..problem("ANSWERS_UNCOPIED", message, action) }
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
        ..problem("ANSWERS_UNCOPIED", message, action)
    }
}

impl Api {
    /// Returns a problem for each agent that may have lost messages, or that answers without a copy.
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
                None if is_at_risk && state.nodes().len() > 1 => {
                    risks.push(describe_risk(&agent.id, answers));
                }
                None => {}
            }
        }
        losses.extend(risks);
        losses
    }
}
