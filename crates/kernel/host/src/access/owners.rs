//! Links accounts and admits persons, through the exchanges that the agent's runtime defines.

use std::time::Duration;

use fleet_definition::{
    channels::DEFAULT_ACCOUNT,
    conversation::{Conversation, Exchange},
    definition::Definition,
    masking::quote,
    owners::{Link, Persons, Progress},
    template::Variables,
};
use fleet_proto::{
    error::invalid_field,
    v1::{
        AdmitPersonRequest, LinkChannelRequest, LinkChannelResponse, QrCode, WaitingPerson,
        agent::State, link_channel_response::Part,
    },
};
use fleet_runtime::shares::on_thread;
use fleet_types::AgentId;
use serde_json::Value;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{
    Answers, CopyBarrier, Target,
    conversation::check_name,
    open_calls::{OpenCall, OpenCalls},
    qr_image, refused,
};
use crate::{
    agent::exchange::{LoggedIn, Unanswered},
    homes::demands::Outcome,
    host::Host,
};

/// Longest time for linking an account.
const LINK_MAX: Duration = Duration::from_secs(300);
/// Longest time for listing or admitting persons.
const PERSONS_WAIT: Duration = Duration::from_secs(30);
/// Shortest time between two codes, so that an agent cannot keep its node busy with images.
const CODE_PAUSE: Duration = Duration::from_millis(500);
/// Most persons in a list.
const PERSONS_MAX: usize = 100;

static DIALOGS: OpenCalls = OpenCalls::new(16, "calls about accounts and persons");

type Sender = mpsc::Sender<Result<LinkChannelResponse, Status>>;

/// The exchanges of one call with an agent, which stays awake meanwhile.
struct Dialog {
    host: Host,
    target: Target,
    conversation: Conversation,
    variables: Variables,
    deadline: Instant,
    _permit: OpenCall,
}

fn check_required(field: &str, name: &str) -> Result<(), Status> {
    if name.is_empty() {
        return Err(invalid_field("INVALID_NAME", field, "", "the value is missing"));
    }
    check_name(field, name)
}

impl Dialog {
    fn refusal(&self, why: &str) -> Status {
        refused(Code::FailedPrecondition, "AGENT_REFUSED", &self.target.id, why)
    }

    fn lost(&self, why: &str) -> Status {
        let why: String = format!("has not answered ({why}); try again");
        refused(Code::Aborted, "REPLY_LOST", &self.target.id, &why)
    }

    /// Sets `{channel}` and `{account}`. Accepts only a channel that the agent reports, because a
    /// caller without the right to change the agent must not add accounts.
    fn for_channel(mut self, name: &str) -> Result<Self, Status> {
        let id: &AgentId = &self.target.id;
        let known: Option<Vec<String>> = (self.host.observed().of(id))
            .filter(|seen| seen.state() != State::Starting)
            .map(|seen| seen.channels.iter().map(|it| it.name.clone()).collect());
        let known: Vec<String> = known.ok_or_else(|| self.host.away(id, "it is starting"))?;
        let (channel, account): (&str, &str) =
            name.split_once('/').unwrap_or((name, DEFAULT_ACCOUNT));
        if !known.iter().any(|it| it == name || (it == channel && account == DEFAULT_ACCOUNT)) {
            let why: String = format!(
                "agent {id} has no channel {name:?}, only {known:?}; a deployer adds channels to \
                 the configuration"
            );
            return Err(invalid_field("CHANNEL_UNKNOWN", "channel", name, why));
        }
        self.variables = self.variables.with("channel", channel).with("account", account);
        Ok(self)
    }

    /// Carries out an exchange, and returns the values of the reply.
    async fn ask(&self, exchange: &Exchange) -> Result<Vec<Value>, Status> {
        let quoted = |why: &str| -> String { quote(why, &self.target.assignment) };
        let logged_in: LoggedIn = LoggedIn::new(&self.conversation, exchange, &self.variables)
            .await
            .map_err(|why| self.host.away(&self.target.id, &quoted(&why)))?;
        match timeout_at(self.deadline, logged_in.run(|_| async {})).await {
            Ok(Ok(values)) => Ok(values),
            Ok(Err(Unanswered::Refused(why) | Unanswered::NotNow(why))) => {
                Err(self.refusal(&format!("refused: {}", quoted(&why))))
            }
            Ok(Err(Unanswered::Lost(why))) => Err(self.lost(&quoted(&why))),
            Err(_) => Err(self.lost("the time is over")),
        }
    }

    /// Waits for a copy of the HOME, so that the loss of this node undoes no reported success.
    async fn await_copy(&self) -> Result<(), Status> {
        let Target { id, assignment, .. } = &self.target;
        if CopyBarrier::new(&self.host, id, assignment).pass().await == Outcome::Lost {
            return Err(self.lost("its node lost its lease or its disk"));
        }
        Ok(())
    }

    /// Sends each code to the caller, and returns the agent's words once the account is linked.
    ///
    /// The wait for the last sent code outlasts the caller, because a phone may close its browser's
    /// connection while the person scans, and OpenClaw starts the channel only within a wait.
    async fn link(mut self, link: &Link, answers: &Sender) -> Result<String, Status> {
        let mut exchange: &Exchange = &link.start;
        let mut next_code: Instant = Instant::now();
        loop {
            let reply: Value = self.ask(exchange).await?.pop().unwrap_or_default();
            let image: String = match link.progress(&reply) {
                Progress::Code(image) => image,
                Progress::Linked(words) => return self.await_copy().await.map(|()| words),
                Progress::Failed(words) => {
                    let words: String = quote(&words, &self.target.assignment);
                    return Err(self.refusal(&format!("has linked no account: {words}")));
                }
            };
            sleep_until(next_code).await;
            next_code = Instant::now() + CODE_PAUSE;
            self.variables = self.variables.with("code", &image);
            let code: QrCode = on_thread(&self.target.id.fleet, move || qr_image::read(&image))
                .await
                .map_err(|error| Status::internal(error.to_string()))?
                .ok_or_else(|| self.refusal("sent an image that is no QR code in an 8-bit PNG"))?;
            let answer: LinkChannelResponse = LinkChannelResponse { part: Some(Part::Code(code)) };
            if !matches!(timeout_at(self.deadline, answers.send(Ok(answer))).await, Ok(Ok(()))) {
                return Err(self.lost("the caller reads no more codes"));
            }
            exchange = &link.wait;
        }
    }
}

impl Host {
    /// Wakes an agent, and returns a dialog with the table of its runtime that `pick` chooses.
    async fn dialog<T>(
        &self,
        id: &AgentId,
        pick: fn(&Definition) -> Option<T>,
        lacking: &str,
        limit: Duration,
    ) -> Result<(Dialog, T), Status> {
        let target: Target = self.reach(id).await?;
        let (definition, variables): (&Definition, Variables) = self.definition(&target)?;
        let Some((conversation, table)) = definition.conversation.clone().zip(pick(definition))
        else {
            let why: String = format!("has the runtime {}, which {lacking}", definition.name);
            return Err(refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, &why));
        };
        let deadline: Instant = Instant::now() + limit;
        let permit: OpenCall = DIALOGS.permit(id)?;
        let host: Self = self.clone();
        Ok((Dialog { host, target, conversation, variables, deadline, _permit: permit }, table))
    }

    async fn dialog_about_persons(&self, id: &AgentId) -> Result<(Dialog, Persons), Status> {
        self.dialog(id, |it| it.persons.clone(), "lists no waiting persons", PERSONS_WAIT).await
    }

    /// Links an account to a channel of an agent on this node, and streams the codes to scan.
    ///
    /// # Errors
    /// If the agent does not run here or lacks the channel, or its runtime has no table `link`.
    pub async fn link_channel(
        &self,
        id: &AgentId,
        request: &LinkChannelRequest,
    ) -> Result<Answers<LinkChannelResponse>, Status> {
        check_required("channel", &request.channel)?;
        let (dialog, link): (Dialog, Link) =
            self.dialog(id, |it| it.link.clone(), "links no accounts by QR code", LINK_MAX).await?;
        let mut dialog: Dialog = dialog.for_channel(&request.channel)?;
        dialog.variables = dialog.variables.with_json("relink", request.relink.into());
        let (answers, receiver): (Sender, mpsc::Receiver<_>) = mpsc::channel(1);
        fleet_runtime::spawn(async move {
            let linked = |words: String| LinkChannelResponse { part: Some(Part::Linked(words)) };
            // The caller may have gone.
            drop(answers.send(dialog.link(&link, &answers).await.map(linked)).await);
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    /// Lists the persons who wait for admission to an agent on this node.
    ///
    /// # Errors
    /// If the agent does not run here or refuses, or its runtime has no table `persons`.
    pub async fn list_waiting_persons(&self, id: &AgentId) -> Result<Vec<WaitingPerson>, Status> {
        let (dialog, persons): (Dialog, Persons) = self.dialog_about_persons(id).await?;
        let found: Vec<Value> = dialog.ask(&persons.list).await?;
        Ok(found.iter().take(PERSONS_MAX).map(|person| persons.read(person)).collect())
    }

    /// Admits a waiting person to an agent on this node.
    ///
    /// # Errors
    /// Like [`Host::list_waiting_persons`], and if the person does not wait.
    pub async fn admit_person(
        &self,
        id: &AgentId,
        request: &AdmitPersonRequest,
    ) -> Result<(), Status> {
        check_required("channel", &request.channel)?;
        check_required("id", &request.id)?;
        let (dialog, persons): (Dialog, Persons) = self.dialog_about_persons(id).await?;
        let mut dialog: Dialog = dialog.for_channel(&request.channel)?;
        dialog.variables = dialog.variables.with("id", &request.id);
        dialog.ask(&persons.admit).await?;
        dialog.await_copy().await
    }
}
