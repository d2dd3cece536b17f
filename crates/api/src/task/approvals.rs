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
};
use fleet_proto::{host::HoldCallResponse, resource, storage::StoredCall, v1};
use fleet_types::{AgentId, FleetName, TaskId, limits::TASK_TEXT_BYTES_MAX};
use prost::Message;
use tonic::Status;

use super::view::reads_calls;
use crate::Api;

impl Api {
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
    pub(super) fn stored_call(&self, state: &State, task: &Task) -> Option<StoredCall> {
        let text: &TaskText =
            state.task_text(TextKey::Prompt(task.id)).filter(|_| task.is_call())?;
        open_call(&self.secrets.sealing, &text.fleet, &text.sealed)
    }

    pub(super) fn show_call(
        &self,
        state: &State,
        caller: &Caller,
        task: &Task,
    ) -> Option<v1::ToolCall> {
        let StoredCall { arguments, guest, conversation, .. } =
            self.stored_call(state, task).filter(|_| reads_calls(caller))?;
        Some(v1::ToolCall { arguments, guest, conversation })
    }

    /// Says how a call has ended, in words for the model that follow "your call of the tool".
    pub(super) fn outcome_of(&self, state: &State, task: &Task) -> String {
        let text: Option<&TaskText> = state.task_text(TextKey::Result(task.id));
        let result: String = text
            .and_then(|it| open_text(&self.secrets.sealing, &it.fleet, &it.sealed))
            .unwrap_or_default();
        let words: &str = match task.reason {
            _ if task.state == TaskState::Succeeded => "was approved, and is done. The result:",
            Some(TaskReason::ToolFailed) => "was approved, but has failed. The error:",
            // A recovered state may lack both the approval and the call.
            reason if task.attempts > 0 || reason == Some(TaskReason::Recovered) => {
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
        format!("{} {words} {result}", task.terms.title).trim_end().into()
    }

    /// Returns a number from which no reader of the log can tell the guest or the key.
    fn number_for(&self, purpose: &str, bot: &AgentId, text: &str) -> u64 {
        keyed_number(&self.secrets.agent_token_key, format!("{purpose}\0{bot}\0{text}").as_bytes())
    }

    /// Stores a call as a held task, unless its idempotency key has a task already.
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
            // With the name of an agent, the bot's model could read the calls of other guests.
            ..TaskTerms::new(format!("bot:{bot}"))
        };
        let sealed: Vec<u8> = seal_call(&self.secrets.sealing, &bot.fleet, call);
        let bytes: usize = SMALL + sealed.len();
        let submit: Operation = Operation::SubmitTasks(SubmitTasks {
            id,
            fleet: bot.fleet.clone(),
            agents: vec![bot.agent.clone()],
            terms,
            sealed,
            caller: None,
            idle_callers: Vec::new(),
        });
        self.proposer.commit(None, bytes, Box::new(|_| Ok(submit))).await?;
        let outcome: Option<String> = self.raft.read(|state| {
            state.task(id).filter(|it| !it.is_open()).map(|it| self.outcome_of(state, it))
        });
        let task: String = resource::task(&bot.fleet, id);
        Ok(HoldCallResponse { task, outcome: outcome.unwrap_or_default() })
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
        self.read(|state| guests.retain(|it| state.calls_for(*it).next().is_some())).await?;
        if !guests.is_empty() {
            let withdraw: WithdrawCalls = WithdrawCalls { guests, is_erasure };
            self.proposer.submit(Operation::WithdrawCalls(withdraw)).await?;
        }
        Ok(())
    }
}
