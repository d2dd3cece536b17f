//! Passes the results of tasks on to conversations and notifiers.
//!
//! The leader records the end after the place has the result. A new leader may therefore repeat a
//! message to a notifier. A bot drops the repeat, because the task's id is its request id.

use std::{sync::Arc, time::Duration};

use fleet_api::status::{Note, cut, takes_texts};
use fleet_client::connect_node;
use fleet_control::{
    auth::{caller::Caller, gate::HOPS_HEADER, sealing::open_text},
    leader::driver::{Jobs, whenever_leading},
};
use fleet_core::{
    Operation, Rejection, State,
    commands::EndTelling,
    model::{GrantRole, Notifier, Task, Tell, TextKey, Told},
};
use fleet_proto::{
    convert::{api::timestamp, tell},
    error::{from_rejection, reason},
    resource,
    v1::{self, conversation_service_client::ConversationServiceClient},
};
use fleet_runtime::{Backoff, clock};
use fleet_types::{AgentId, FleetName, NotifierName};
use tokio::time::{sleep, timeout};
use tonic::{Request, Status, metadata::MetadataValue};

use crate::Tasks;

const SAY: &str = "/fleet.v1.ConversationService/SayInConversation";
/// The result with which a task says nothing.
const NOTHING: &str = "NOTHING";
const TEXT_MAX: usize = 4_000;
/// Time after the end of a task for which its result is tried, in milliseconds.
const PATIENCE_MS: u64 = 3_600_000;
/// The same for the outcome of a call, which also waits for the end of a takeover.
const CALL_PATIENCE_MS: u64 = 23 * PATIENCE_MS;
/// Pause between two looks at the results.
const POLL: Duration = Duration::from_secs(1);
const ATTEMPT_MAX: Duration = Duration::from_secs(180);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The cause of a failed attempt. Owners read it, so it names no node.
enum Miss {
    Passing(String),
    Final(&'static str),
}

impl Tasks {
    fn notifier_for(&self, name: &NotifierName, fleet: &FleetName) -> Option<Notifier> {
        let found = self.raft.read(|state| state.notifiers().get(name).cloned());
        found.filter(|it| {
            it.fleet.iter().all(|own| own == fleet) && takes_texts(&self.secrets.sealing, it)
        })
    }

    /// Reads the place for a result, and checks that the caller may write there.
    pub(crate) fn parse_tell(
        &self,
        caller: &Caller,
        fleet: &FleetName,
        field: &str,
        stated: Option<&v1::Tell>,
    ) -> Result<Option<Box<Tell>>, Status> {
        let Some(stated) = stated else { return Ok(None) };
        caller.check_role_for(SAY)?;
        let place = tell::parse(field, stated)?;
        let is_open = |it: Notifier| it.fleet.is_some() || caller.role() == GrantRole::Admin;
        if let Tell::Notifier(name) = &place
            && !self.notifier_for(name, fleet).is_some_and(is_open)
        {
            return Err(from_rejection(&Rejection::NotifierUnknown(name.clone())));
        }
        Ok(Some(Box::new(place)))
    }

    async fn say(&self, bot: &AgentId, message: v1::SayInConversationRequest) -> Result<(), Miss> {
        let away = || Miss::Passing("the bot does not run, or is busy in this conversation".into());
        let find = |state: &State| {
            let agent = state.agent(bot).ok_or(Miss::Final("there is no such bot"))?;
            let node = agent.placement.as_ref().and_then(|it| state.nodes().get(&it.node));
            node.map(|it| (it.id, it.address.api.clone())).ok_or_else(away)
        };
        let (node, address) = self.raft.read(find)?;
        let link = connect_node(&self.identity, node, &address).map_err(|_| away())?;
        let mut request = Request::new(message);
        request.metadata_mut().insert(HOPS_HEADER, MetadataValue::from_static("1"));
        let said =
            timeout(ATTEMPT_MAX, ConversationServiceClient::new(link).say_in_conversation(request))
                .await;
        said.map_err(|_| away())?.map(drop).map_err(|error| match reason(&error).as_deref() {
            Some("CONVERSATION_NOT_FOUND") => Miss::Final("the bot has no such conversation"),
            Some("NOT_SUPPORTED") => {
                Miss::Final("the guest is blocked, or the agent cannot write there")
            }
            _ => away(),
        })
    }

    async fn pass_on(&self, task: &Task) -> Result<Told, Miss> {
        if task.is_call() {
            return Box::pin(self.tell_outcome(task)).await.map_err(Miss::Passing);
        }
        let fleet = &task.agent.fleet;
        let read = |state: &State| {
            open_text(
                &self.secrets.sealing,
                fleet,
                &state.task_text(TextKey::Result(task.id))?.sealed,
            )
        };
        let result = self.raft.read(read).ok_or(Miss::Final("the result has expired"))?;
        let text = result.trim();
        let is_silent = text.is_empty() || text.trim_matches(['*', '`', '"', '.']) == NOTHING;
        match task.terms.tell.as_deref().filter(|_| !is_silent) {
            None => return Ok(Told::Nothing),
            Some(Tell::Conversation { bot, id }) => {
                let bot = AgentId {
                    fleet: fleet.clone(),
                    agent: bot.as_ref().unwrap_or(&task.agent.agent).clone(),
                };
                let message = v1::SayInConversationRequest {
                    name: resource::agent(&bot),
                    conversation: id.clone(),
                    template: None,
                    text: cut(text, TEXT_MAX),
                    request_id: format!("task-{}-{}", task.id, task.serial),
                };
                self.say(&bot, message).await?;
            }
            Some(Tell::Notifier(name)) => {
                let notifier = self
                    .notifier_for(name, fleet)
                    .ok_or(Miss::Final("there is no such notifier"))?;
                let note = Note {
                    reason: "TASK_RESULT",
                    subject: resource::task(fleet, task.id),
                    since: timestamp(task.ended).to_string(),
                    text: format!("{}: {text}", task.agent),
                    life: None,
                };
                let cluster = self.raft.read(|state| state.cluster().map(|it| it.id.to_string()));
                let keys = &self.secrets.sealing;
                let sent =
                    self.deliveries.send_note(keys, &notifier, cluster.unwrap_or_default(), note);
                Box::pin(sent).await.map_err(Miss::Passing)?;
            }
        }
        Ok(Told::Sent)
    }
}

async fn finish(tasks: Arc<Tasks>, task: Task) {
    let mut backoff: Backoff = Backoff::new(POLL, PAUSE_MAX);
    let patience_ms: u64 = if task.is_call() { CALL_PATIENCE_MS } else { PATIENCE_MS };
    let told = loop {
        match tasks.pass_on(&task).await {
            Ok(told) => break told,
            Err(Miss::Final(why)) => break Told::Failed(why.into()),
            Err(Miss::Passing(why)) if clock::cluster_now() > task.ended.plus_ms(patience_ms) => {
                break Told::Failed(why);
            }
            Err(Miss::Passing(_)) => sleep(backoff.next_pause()).await,
        }
    };
    let end = Operation::EndTelling(EndTelling { task: task.id, told });
    while tasks.proposer.submit(end.clone()).await.is_err() {
        sleep(POLL).await;
    }
}

/// Sends one result at a time to each bot and each notifier, so that results keep their order.
async fn pass_on_in_term(tasks: &Arc<Tasks>, term: u64) {
    let mut running: Jobs<(FleetName, String)> = Jobs::default();
    // A current board shows that this leader has applied what earlier leaders have sent.
    while tasks.board.status().is_none_or(|it| it.term != term) {
        sleep(POLL).await;
    }
    loop {
        running.forget_ended();
        tasks.raft.read(|state| {
            for task in state.undelivered_tasks().filter(|it| it.is_untold()) {
                let place = match task.terms.tell.as_deref() {
                    // A chat that is taken over must not delay the outcomes for other guests.
                    None => format!("tasks/{}", task.id),
                    Some(Tell::Notifier(name)) => format!("notifiers/{name}"),
                    Some(Tell::Conversation { bot: Some(bot), .. }) => bot.to_string(),
                    _ => task.agent.agent.to_string(),
                };
                let key = (task.agent.fleet.clone(), place);
                running.start(key, || finish(tasks.clone(), task.clone()));
            }
        });
        sleep(POLL).await;
    }
}

/// Passes results on whenever this node leads. Never returns.
pub(crate) async fn keep_passing_on(tasks: Arc<Tasks>) {
    whenever_leading(&tasks.raft, |term| pass_on_in_term(&tasks, term)).await;
}
