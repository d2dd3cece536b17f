//! Names the agents whose acknowledgements leave without a copy.

use std::collections::BTreeMap;

use fleet_control::auth::caller::Caller;
use fleet_core::State;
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

fn describe((id, answers): (AgentId, UncopiedAnswers)) -> Problem {
    let UncopiedAnswers { count, cause, .. } = answers;
    let message: String = format!(
        "agent {id} has acknowledged messages that only its own node had ({count} so far), because \
         {cause}; the loss of that node could lose such messages"
    );
    let action: &str = "`fleet-cluster agent get` shows the keeper, and why its copy is late; \
                        without a keeper, bring a second node back, end its drain, or finish \
                        its upgrade";
    Problem { subject: resource::agent(&id), ..problem("ANSWERS_UNCOPIED", message, action) }
}

fn describe_loss(state: &State, id: &AgentId, node: NodeId) -> Problem {
    let name: String = state.nodes().get(&node).map_or(node.to_string(), |it| it.name.to_string());
    let message: String = format!(
        "agent {id} {LOSS}, because no copy within reach was sure to have them when \
         node {name} was lost"
    );
    let action = &format!(
        "while that node is up, `fleet-cluster agent home list {id}` shows the HOME with the \
         messages; `fleet-cluster agent home dismiss {id}` ends this problem, and `--all` ends it \
         for all agents"
    );
    Problem { subject: resource::agent(id), ..problem("ANSWERS_UNCOPIED", message, action) }
}

impl Api {
    /// Returns a problem for each agent that has just answered without a copy. A cluster of one
    /// node has no such problem, because it never has copies.
    pub(crate) fn uncopied_problems(&self, state: &State, caller: &Caller) -> Vec<Problem> {
        let is_shown = |(id, answers): &(AgentId, UncopiedAnswers)| {
            let is_seen: bool = caller.sees(&id.fleet) && state.agent(id).is_some();
            is_seen && answers.age_ms < SHOWN_MS && state.nodes().len() > 1
        };
        let losses = state
            .agents()
            .values()
            .filter_map(|it| it.writes().loss.map(|(node, _)| (it.id.clone(), node)));
        let mut lost: BTreeMap<AgentId, NodeId> = losses.collect();
        lost.retain(|id, _| caller.sees(&id.fleet));
        let mut present: BTreeMap<AgentId, UncopiedAnswers> = self.copies.uncopied();
        present.retain(|id, _| !lost.contains_key(id));
        lost.iter()
            .map(|(id, node)| describe_loss(state, id, *node))
            .chain(present.into_iter().filter(is_shown).map(describe))
            .collect()
    }
}
