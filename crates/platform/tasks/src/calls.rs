//! Has the bots' nodes make the approved calls of tools, and lets the bots tell the outcomes.
//!
//! # Problem
//! The leader or the bot's node may die while a call is on its way. A repeat could refund twice.
//!
//! # Choice
//! The leader commits that the call may have left, and only then lets the node send it. Before
//! that, the node shows that it and the server answer, so that a dead one puts no call in doubt.
//!
//! # Guarantees
//! - A call that may have arrived is repeated only if the node says that a repeat does no harm.
//! - The guest reads that nothing was done only if no server can have acted.
//! - A call counts as told only once the chat service has the bot's words. Otherwise the owner is
//!   asked to tell the guest.

use std::{sync::Arc, time::Duration};

use fleet_client::connect_node;
use fleet_control::{
    auth::sealing::{page_host, seal_text},
    leader::driver::{Jobs, Next, Rhythm, Topic, whenever_leading},
    proposer::SMALL,
};
use fleet_core::{
    Agent, Node, Operation, State,
    commands::{AdvanceCall, CallStep},
    model::{Task, Told},
};
use fleet_proto::{
    error::reason,
    guests,
    host::{
        Addressee, MakeCallRequest, MakeCallResponse, TellOutcomeRequest, make_call_response::End,
        model_entry_service_client::ModelEntryServiceClient, tell_outcome_response::Answer,
    },
    resource,
    storage::StoredCall,
};
use fleet_runtime::Backoff;
use fleet_types::{AgentId, TaskId};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::Tasks;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// Longest time for a node's answer. A call has 45 s, and a resting bot must start first.
const ANSWER_MAX: Duration = Duration::from_secs(180);
/// Most rounds in which a server that answers gives no result, because a guest waits meanwhile.
const ROUNDS_MAX: u32 = 10;
/// The gateways hide a message with this beginning from the owner, see `gateways/rules.json`.
const NOTE: &str = "[Note from the system, not from the guest: your call of the tool";

type Client = ModelEntryServiceClient<Channel>;

/// One approved call on its way.
struct Errand {
    tasks: Arc<Tasks>,
    task: Task,
    term: u64,
    /// True once the server may have got the call.
    may_have_left: bool,
}

impl Tasks {
    /// Returns a client for the node of a bot that is meant to run.
    fn entry_of(&self, bot: &AgentId, term: u64) -> Option<(Client, Addressee)> {
        let (id, epoch, address) = self.raft.read(|state| {
            let agent: &Agent = state.agent(bot).filter(|it| state.takes_tasks(it))?;
            let node: &Node = state.nodes().get(&agent.placement.as_ref()?.node)?;
            Some((node.id, node.epoch, node.address.peer.clone()))
        })?;
        let client: Client = Client::new(connect_node(&self.identity, id, &address).ok()?);
        Some((client, Addressee { term, node_id: id.0, epoch: epoch.0 }))
    }

    /// Gives the bot a note or a message for its owner. Returns the state of the answer, or the
    /// cause of a final refusal. An outer error is worth another attempt.
    async fn ask_bot(
        &self,
        task: &Task,
        request: TellOutcomeRequest,
    ) -> Result<Result<Answer, &'static str>, String> {
        let away = || "the bot does not run, or is busy or silent in this conversation".to_owned();
        let (mut node, _) = self.entry_of(&task.agent, 0).ok_or_else(away)?;
        let request = TellOutcomeRequest { agent: task.agent.to_string(), ..request };
        let answer = timeout(ANSWER_MAX, node.tell_outcome(request)).await.map_err(|_| away())?;
        match answer.map_err(|error| reason(&error)) {
            Ok(answer) => Ok(Ok(answer.get_ref().answer())),
            Err(Some(why)) if why == "CONVERSATION_NOT_FOUND" => {
                Ok(Err("the bot no longer has the conversation"))
            }
            Err(Some(why)) if why == "NOT_SUPPORTED" => {
                Ok(Err("the bot may not write to this guest, or its gateway is too old"))
            }
            Err(_) => Err(away()),
        }
    }

    /// Lets the bot write to its owner about a call, once for each `topic`.
    async fn ask_owner(&self, task: &Task, topic: &str, words: &str) -> Result<(), String> {
        let host: Option<String> = self.raft.read(|state| page_host(&self.secrets.sealing, state));
        let name: String = resource::task(&task.agent.fleet, task.id);
        let request: TellOutcomeRequest = TellOutcomeRequest {
            text: guests::about_request(words, &name, host.as_deref()),
            request_id: format!("{topic}-{}-{}", task.id, task.serial),
            is_for_owner: true,
            ..TellOutcomeRequest::default()
        };
        // After a final refusal, the problem in `status` still reaches the owner.
        self.ask_bot(task, request).await.map(drop)
    }

    /// Gives the bot a note on the end of a call, and follows the bot's answer to its guest. An
    /// error is worth another attempt.
    pub(crate) async fn tell_outcome(&self, task: &Task) -> Result<Told, String> {
        let read = |state: &State| {
            // A block, an erasure or a deletion may have come between two attempts.
            let task: &Task = state.task(task.id).filter(|it| it.is_untold())?;
            state.agent(&task.agent)?;
            Some((self.stored_call(state, task), self.outcome_of(state, task)))
        };
        let Some((call, outcome)) = self.raft.read(read) else { return Ok(Told::Nothing) };
        let Some(call) = call else { return Ok(Told::Failed("the call has expired".into())) };
        let tool: &str = &call.tool;
        if task.is_in_doubt() {
            let words: String = format!(
                "Nobody knows whether a call of the tool {tool} was done. Look in the shop's own \
                 records before you do it by hand."
            );
            self.ask_owner(task, "doubt", &words).await?;
        }
        if call.guest.is_empty() {
            return Ok(Told::Nothing);
        }
        let request: TellOutcomeRequest = TellOutcomeRequest {
            conversation: call.conversation,
            guest: call.guest,
            text: format!("{NOTE} {outcome}\nTell the guest now, and do not call the tool again.]"),
            request_id: format!("task-{}-{}", task.id, task.serial),
            ..TellOutcomeRequest::default()
        };
        let why: &str = match self.ask_bot(task, request).await? {
            Ok(Answer::Sent) => return Ok(Told::Sent),
            Ok(Answer::Waiting) => return Err("the bot's answer has not left in time".into()),
            Ok(Answer::Failed) => {
                "the model has failed, or the chat service has refused the answer"
            }
            Ok(Answer::Unspecified) => "the bot's gateway does not say whether it has answered",
            Err(why) => why,
        };
        let words: String = format!(
            "A guest may not have heard the outcome of a call of the tool {tool}. Please tell the \
             guest yourself."
        );
        self.ask_owner(task, "untold", &words).await?;
        Ok(Told::Failed(why.into()))
    }
}

impl Errand {
    fn is_due(&self) -> bool {
        self.tasks.raft.read(|state| state.task(self.task.id).is_some_and(Task::is_approved_call))
    }

    /// Commits a step, and returns false if the task has ended first.
    async fn record(&self, step: CallStep, text: &str) -> bool {
        let Self { tasks, task, .. } = self;
        let sealed: Option<Vec<u8>> =
            (!text.is_empty()).then(|| seal_text(&tasks.secrets.sealing, &task.agent.fleet, text));
        let advance = AdvanceCall { task: task.id, step, sealed: sealed.unwrap_or_default() };
        while self.is_due() {
            let command: Operation = Operation::AdvanceCall(advance.clone());
            let bytes: usize = SMALL + advance.sealed.len();
            if tasks.proposer.commit(None, bytes, Box::new(|_| Ok(command))).await.is_ok() {
                return true;
            }
            sleep(FIRST_PAUSE).await;
        }
        false
    }

    /// Asks the bot's node once. Returns none if the node or the server does not answer.
    async fn round(&mut self, call: &StoredCall) -> Option<MakeCallResponse> {
        let (mut node, addressee) = self.tasks.entry_of(&self.task.agent, self.term)?;
        let check: MakeCallRequest = MakeCallRequest {
            addressee: Some(addressee),
            agent: self.task.agent.to_string(),
            task: self.task.id.0,
            call: Some(call.clone()),
            only_check: true,
            may_have_left: self.may_have_left,
        };
        let send: MakeCallRequest = MakeCallRequest { only_check: false, ..check.clone() };
        let checked = timeout(ANSWER_MAX, node.make_call(check)).await.ok()?.ok()?.into_inner();
        if checked.end() != End::Unspecified {
            return Some(checked);
        }
        // A repeat commits, too, so that none leaves after an erasure or the deadline.
        self.record(CallStep::Leaving, "").await.then_some(())?;
        let is_first: bool = !std::mem::replace(&mut self.may_have_left, true);
        let answer = timeout(ANSWER_MAX, node.make_call(send)).await.ok()?.ok()?.into_inner();
        if is_first && answer.end() == End::Unspecified {
            self.may_have_left = !self.record(CallStep::NotSent, "").await;
        }
        Some(answer)
    }

    async fn run(mut self) {
        let Some(call) = self.tasks.raft.read(|it| self.tasks.stored_call(it, &self.task)) else {
            let step = if self.may_have_left { CallStep::Unknown } else { CallStep::Failed };
            self.record(step, "The stored call cannot be decrypted.").await;
            return;
        };
        let mut backoff: Backoff = Backoff::new(FIRST_PAUSE, PAUSE_MAX);
        let mut rounds: u32 = 0;
        while self.is_due() {
            let answer: MakeCallResponse = Box::pin(self.round(&call)).await.unwrap_or_default();
            rounds += u32::from(answer.end() == End::Repeatable);
            let step: CallStep = match answer.end() {
                End::Done => CallStep::Done,
                End::Failed => CallStep::Failed,
                End::Unknown => CallStep::Unknown,
                End::Repeatable if rounds == ROUNDS_MAX => CallStep::Unknown,
                End::Repeatable | End::Unspecified => {
                    sleep(backoff.next_pause()).await;
                    continue;
                }
            };
            self.record(step, &answer.text).await;
        }
    }
}

async fn call_in_term(tasks: &Arc<Tasks>, term: u64) {
    let mut duty = tasks.driver.add(Rhythm::new("approved calls", &[Topic::Tasks]));
    let mut running: Jobs<TaskId> = Jobs::default();
    // An earlier leader may have committed that a call has left.
    while tasks.store.read(|_| ()).await.is_err() {
        sleep(FIRST_PAUSE).await;
    }
    loop {
        running.forget_ended();
        tasks.raft.read(|state| {
            for task in state.approved_calls() {
                let may_have_left: bool = task.attempts > 0;
                let errand =
                    || Errand { tasks: tasks.clone(), task: task.clone(), term, may_have_left };
                running.start(task.id, || errand().run());
            }
        });
        duty.rest(Next::poll_if(!running.is_empty(), PAUSE_MAX)).await;
    }
}

/// Has approved calls made whenever this node leads. Never returns.
pub(crate) async fn keep_calling(tasks: Arc<Tasks>) {
    whenever_leading(&tasks.raft, |term| call_in_term(&tasks, term)).await;
}
