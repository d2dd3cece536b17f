//! Names the agents whose acknowledgements leave without a copy.

use fleet_control::auth::caller::Caller;
use fleet_core::State;
use fleet_proto::{
    resource,
    v1::{Problem, UncopiedAnswers},
};
use fleet_types::AgentId;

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
    let action: &str = "bring a second node back or finish its upgrade; otherwise `fleet-cluster \
                        agent get` shows why the copy is late";
    Problem { subject: resource::agent(&id), ..problem("ANSWERS_UNCOPIED", message, action) }
}

impl Api {
    /// Returns a problem for each agent that has just answered without a copy. A cluster of one
    /// node has no such problem, because it never has copies.
    pub(crate) fn uncopied_problems(&self, state: &State, caller: &Caller) -> Vec<Problem> {
        let is_shown = |(id, answers): &(AgentId, UncopiedAnswers)| {
            let is_seen: bool = caller.sees(&id.fleet) && state.agent(id).is_some();
            is_seen && answers.age_ms < SHOWN_MS && state.nodes().len() > 1
        };
        self.copies.uncopied().into_iter().filter(is_shown).map(describe).collect()
    }
}
