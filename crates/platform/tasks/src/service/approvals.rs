//! Stores a bot's calls of tools as held tasks, shows them, and takes the decisions.

use fleet_control::{
    auth::{
        caller::Caller,
        sealing::{keyed_number, open_call, open_text, seal_call},
    },
    proposer::SMALL,
};
use fleet_core::{
    Operation, State,
    commands::{DecideTasks, SubmitTasks, WithdrawCalls},
    model::{Task, TaskReason, TaskState, TaskTerms, TaskText, TextKey},
    rules::RULES_OF_EQUAL_CALLS,
};
use fleet_proto::{host::HoldCallResponse, resource, storage::StoredCall, v1};
use fleet_types::{AgentId, FleetName, TaskId, limits::TASK_TEXT_BYTES_MAX};
use prost::Message;
use serde_json::Value;
use tonic::Status;

use super::view::reads_calls;
use crate::Tasks;

/// Most characters of the arguments in a note. The id of the request tells longer ones apart.
const NOTED_CHARS_MAX: usize = 1_000;

/// Returns the latest earlier call that equals a call, and that was or may have been done.
fn equal_call<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    let may_be_done = |it: &&Task| it.state == TaskState::Succeeded || it.is_in_doubt();
    let earlier = state.equal_calls(&task.terms).filter(|it| it.serial < task.serial);
    earlier.filter(may_be_done).max_by_key(|it| it.serial)
}

impl Tasks {
    /// Returns the command that approves or declines a task.
    pub(super) async fn decision(
        &self,
        caller: &Caller,
        name: &str,
        approves: bool,
    ) -> Result<Operation, Status> {
        let (fleet, id): (FleetName, TaskId) = self.steered(caller, name).await?;
        let approver: Option<String> = approves.then(|| caller.name_with_person());
        Ok(Operation::DecideTasks(DecideTasks { fleet, id, approver }))
    }

    /// Returns the call of a task; none for another task, and once the text is gone.
    pub(crate) fn stored_call(&self, state: &State, task: &Task) -> Option<StoredCall> {
        let text: &TaskText =
            state.task_text(TextKey::Prompt(task.id)).filter(|_| task.is_call())?;
        open_call(&self.secrets.sealing, &text.fleet, &text.sealed)
    }

    /// Adds the call of a task to its message, if the caller may read the call.
    pub(super) fn add_call(&self, state: &State, caller: &Caller, task: &Task, to: &mut v1::Task) {
        let call = self.stored_call(state, task).filter(|_| reads_calls(caller));
        let Some(StoredCall { arguments, guest, conversation, .. }) = call else { return };
        to.tool_call = Some(v1::ToolCall { arguments, guest, conversation });
        let equal = equal_call(state, task).map(|it| resource::task(&it.agent.fleet, it.id));
        to.equal_task = equal.unwrap_or_default();
    }

    /// Names a call, and says what has become of it, in words for the model that follow "your call of the tool".
    pub(crate) fn outcome_of(&self, state: &State, task: &Task) -> String {
        let text: Option<&TaskText> = state.task_text(TextKey::Result(task.id));
        let result: String = text
            .and_then(|it| open_text(&self.secrets.sealing, &it.fleet, &it.sealed))
            .unwrap_or_default();
        let words: &str = match task.reason {
            _ if task.state == TaskState::Succeeded => "was approved, and is done. The result:",
            _ if task.is_open() => "was approved, and is not done yet. Do not call the tool again.",
            Some(TaskReason::ToolFailed) => "was approved, but has failed. The error:",
            _ if task.attempts > 0 || task.is_in_doubt() => {
                "was approved or lost in an outage, and nobody knows whether it was done."
            }
            _ if task.approval.is_some() => {
                "was approved, but could not be made. Nothing was done."
            }
            Some(TaskReason::DeadlinePassed) => {
                "has expired without an approval. Nothing was done."
            }
            _ => "was declined. Nothing was done.",
        };
        // The model would take the error of a repeat for the outcome.
        let result: &str = if task.is_in_doubt() { "" } else { &result };
        let arguments: String = self.stored_call(state, task).unwrap_or_default().arguments;
        let rest: &str = if arguments.chars().count() > NOTED_CHARS_MAX { "…" } else { "" };
        let Task { id, terms, .. } = task;
        let call =
            format!("{} (request {id}, with {arguments:.NOTED_CHARS_MAX$}{rest})", terms.title);
        let outcome: String = format!("{call} {words} {result}").trim_end().into();
        // Otherwise the guest would hear that nothing was done for her at all.
        let Some(earlier) = equal_call(state, task) else { return outcome };
        let was: &str = if earlier.is_in_doubt() { "may have been" } else { "was" };
        format!("{outcome} Before that, the equal request {} {was} done.", earlier.id)
    }

    /// Returns a number from which no reader of the log can tell the guest or the key.
    fn number_for(&self, purpose: &str, bot: &AgentId, text: &str) -> u64 {
        keyed_number(&self.secrets.agent_token_key, format!("{purpose}\0{bot}\0{text}").as_bytes())
    }

    /// Returns the number that equal calls share, or that the task with this id has already.
    fn fingerprint(&self, bot: &AgentId, id: TaskId, call: &StoredCall) -> u64 {
        if let Some(known) = self.raft.read(|state| state.task(id).map(|it| it.terms.fingerprint)) {
            return known;
        }
        if self.raft.rules() < RULES_OF_EQUAL_CALLS {
            return 0;
        }
        let mut arguments: Value = serde_json::from_str(&call.arguments)
            .unwrap_or_else(|_| call.arguments.as_str().into());
        arguments.sort_all_objects();
        self.number_for("arguments", bot, &format!("{}\0{arguments}", call.tool))
    }

    /// Stores a call as a held task, unless its idempotency key has a task already, or its guest
    /// has an equal open call.
    ///
    /// # Errors
    /// At a limit of open requests, and unless this node leads.
    pub async fn hold_call(
        &self,
        bot: &AgentId,
        call: &StoredCall,
    ) -> Result<HoldCallResponse, Status> {
        let key: Option<&String> = call.headers.get("idempotency-key");
        let key: &String = key
            .filter(|_| call.encoded_len() <= TASK_TEXT_BYTES_MAX)
            .ok_or_else(|| Status::invalid_argument("the call lacks its key, or is too large"))?;
        let id: TaskId = TaskId(self.number_for("call", bot, key)).submission();
        let asker: &str = if call.guest.is_empty() { &call.conversation } else { &call.guest };
        let terms: TaskTerms = TaskTerms {
            needs_approval: true,
            call_for: Some(self.number_for("guest", bot, asker)),
            title: super::title::parse(&call.tool)?,
            failures_max: 1,
            fingerprint: self.fingerprint(bot, id, call),
            // With the name of an agent, the bot's model could read the calls of other guests.
            ..TaskTerms::new(format!("bot:{bot}"))
        };
        let sealed: Vec<u8> = seal_call(&self.secrets.sealing, &bot.fleet, call);
        let bytes: usize = SMALL + sealed.len();
        let submit: Operation = Operation::SubmitTasks(SubmitTasks {
            id,
            fleet: bot.fleet.clone(),
            agents: vec![bot.agent.clone()],
            terms: terms.clone(),
            sealed,
            caller: None,
            idle_callers: Vec::new(),
        });
        self.proposer.commit(None, bytes, Box::new(|_| Ok(submit))).await?;
        let found: Option<HoldCallResponse> = self.raft.read(|state| {
            let equal = || state.equal_calls(&terms).max_by_key(|it| it.serial);
            let task: &Task = state.task(id).or_else(equal)?;
            let outcome = if task.is_held() { String::new() } else { self.outcome_of(state, task) };
            Some(HoldCallResponse { task: resource::task(&bot.fleet, task.id), outcome })
        });
        found.ok_or_else(|| Status::unavailable("the task of the call is gone"))
    }

    /// Ends the calls for a guest with these ids, who was blocked or erased.
    ///
    /// # Errors
    /// Unless this node leads.
    pub async fn drop_calls(
        &self,
        bot: &AgentId,
        ids: &[String],
        is_erasure: bool,
    ) -> Result<(), Status> {
        let mut guests: Vec<u64> = ids.iter().map(|it| self.number_for("guest", bot, it)).collect();
        self.store.read(|state| guests.retain(|it| state.calls_for(*it).next().is_some())).await?;
        if !guests.is_empty() {
            let withdraw: WithdrawCalls = WithdrawCalls { guests, is_erasure };
            self.proposer.submit(Operation::WithdrawCalls(withdraw)).await?;
        }
        Ok(())
    }
}
