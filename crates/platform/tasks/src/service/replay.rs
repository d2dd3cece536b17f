//! Matches the questions of an agent with the tasks that its earlier attempts have delegated.
//!
//! A further attempt repeats its delegations, which must not run twice. But an agent that asks
//! "run the tests" twice in one attempt wants two runs. So equal questions are numbered within each
//! attempt, and the nth question gets the nth task. Each task records the latest call that got the
//! task, so that a new leader continues the count, and a repeated call does not advance it.

use fleet_control::auth::{caller::Caller, sealing::keyed_number};
use fleet_core::{
    State,
    model::{Question, Task},
};
use fleet_proto::{resource::MADE_UP_KEY, v1::SubmitTaskRequest};
use fleet_types::TaskId;

use crate::Tasks;

/// Returns the running task of an agent that submits a task without a key of its own.
pub(super) fn asking_task<'a>(
    state: &'a State,
    caller: &Caller,
    request: &SubmitTaskRequest,
) -> Option<&'a Task> {
    let Caller::Agent(agent) = caller else { return None };
    let key: &str = &request.request_id;
    state.running_task(agent).filter(|_| key.is_empty() || key.starts_with(MADE_UP_KEY))
}

/// Returns whether another question of the same attempt has got the task `id`.
pub(super) fn is_taken(state: &State, id: TaskId, question: Option<Question>) -> bool {
    let holder: Option<Question> = state.task(id).and_then(|task| task.terms.question);
    holder.zip(question).is_some_and(|(holder, new)| holder.attempt == new.attempt && holder != new)
}

/// Returns whether the task `id` is older than the latest attempt of its parent.
pub(super) fn is_replayed(state: &State, id: TaskId) -> bool {
    let is_older = |task: &Task| -> Option<bool> {
        Some(task.created < state.task(task.parent()?)?.attempt?.started)
    };
    state.task(id).and_then(is_older).unwrap_or(false)
}

impl Tasks {
    /// Returns the question of a request; none if the request is no agent's question.
    pub(super) async fn question(
        &self,
        caller: &Caller,
        request: &SubmitTaskRequest,
    ) -> Result<Option<Question>, tonic::Status> {
        if !matches!(caller, Caller::Agent(_)) {
            return Ok(None);
        }
        let attempt: Option<u32> = self
            .store
            .read_to_commit(|state| asking_task(state, caller, request).map(|it| it.attempts))
            .await?;
        let call: u64 = match request.request_id.as_bytes() {
            [] => rand::random(),
            key => keyed_number(&self.secrets.agent_token_key, key),
        };
        Ok(attempt.map(|attempt| Question { attempt, call }))
    }
}
