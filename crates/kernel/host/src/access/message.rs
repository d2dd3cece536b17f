//! Sends a message to an agent, and streams the reply.

use std::{
    io,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use fleet_core::scheduler::condition::Outcome;
use fleet_definition::{
    conversation::{REPLY_CUT, ReplyDetails, TaskOptions},
    definition::Definition,
    template::Variables,
    turn_events::TurnEvents,
};
use fleet_home::task_folder::{DIRECTORY, TaskFolders};
use fleet_proto::{
    convert::api::home,
    error::invalid_field,
    v1::{SendMessageRequest, SendMessageResponse, TokenCounts, send_message_response::Part},
};
use fleet_runtime::shares::on_thread;
use fleet_types::{
    AgentId, FleetName, SessionName,
    limits::{MESSAGE_TEXT_BYTES_MAX, TASK_FILES_BYTES_MAX},
};
use futures::FutureExt;
use sha2::{Digest, Sha256};
use tokio::{fs::File, io::AsyncReadExt, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{
    Answers, Target,
    attachments::{self, Packed},
    conversation::{Kind, Ready, check_name, check_size},
    long_text,
    open_calls::{OpenCall, OpenCalls},
    refused, test_guests,
};
use crate::{
    agent::{
        exchange::{Unanswered, joined},
        outcomes::OpenMessage,
        turns::{Turn, TurnKind},
    },
    host::Host,
    node::calls::CallKind,
};

/// Longest time for which a runner works on a message that is no task, in seconds.
pub(super) const MESSAGE_SECONDS_MAX: u64 = 3_600;
/// Words in the last line of a gateway's reply that lacks its end.
const LIMIT: &str = "output token limit";
/// Parts of a reply that wait for the network.
const PARTS_WAITING: usize = 64;
/// Size of a piece of `data`, in bytes.
const PIECE_BYTES: u64 = 64 << 10;
/// Longest reply from a file that travels as a text, or that stays in HOME for a repeat, in bytes.
const TEXT_BYTES_MAX: u64 = 3 << 20;
/// Longest wait for a caller to take a delta of a runner, which itself gives up after 30 s.
const DELTA_WAIT: Duration = Duration::from_secs(20);

/// Counts only messages without commands, so that customers cannot lock a deployer out.
static MESSAGES: OpenCalls = OpenCalls::new(512, "messages");
/// The daemon holds the images of a message in memory until the reply.
static WITH_FILES: OpenCalls = OpenCalls::new(16, "messages with files");

/// Checks a message for an agent. `text` has the caption of a message with files.
///
/// # Errors
/// If the message is empty or too long, or a name is not valid.
pub fn check_message(message: &SendMessageRequest) -> Result<(), Status> {
    if message.text.trim().is_empty() && message.attachments.is_empty() {
        return Err(invalid_field("MESSAGE_EMPTY", "text", "", "the message is empty"));
    }
    check_size("text", &message.text, MESSAGE_TEXT_BYTES_MAX)?;
    attachments::check(&message.attachments)?;
    check_name("session", &message.session)?;
    check_name("to", &message.to)
}

/// The folder in HOME for the files of a message, and for a long reply.
#[derive(Clone)]
struct Folder {
    fleet: FleetName,
    home: PathBuf,
    name: String,
}

impl Folder {
    fn new(host: &Host, id: &AgentId, message: &SendMessageRequest) -> Self {
        // A file under a reused request id must not keep the end of an earlier, longer file.
        let sizes: Vec<usize> = message.attachments.iter().map(|it| it.data.len()).collect();
        let key: String = format!("{} {} {sizes:?}", message.session, message.request_id);
        let digest: String = const_hex::encode(Sha256::digest(key));
        let (fleet, name) = (id.fleet.clone(), format!("message-{digest:.24}"));
        Self { fleet, home: host.homes().of(id).home().into(), name }
    }

    /// Runs a blocking `step`, which gets the name of the folder.
    async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&TaskFolders, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Self { fleet, home, name } = self.clone();
        on_thread(&fleet, move || step(&TaskFolders::open(&home)?, &name)).await?
    }

    async fn store(&self, id: &AgentId, files: Vec<(String, Vec<u8>)>) -> Result<(), Status> {
        if files.is_empty() {
            return Ok(());
        }
        let stored = self.run(move |folders, name| {
            // A reused request id may have had a longer text.
            folders.remove(&format!("{name}/{}", long_text::FILE))?;
            files.iter().try_for_each(|(path, data)| folders.write(name, path, 0, data))
        });
        stored.await.map_err(|error| {
            let why: String = format!("cannot store the files in {DIRECTORY} of its HOME: {error}");
            refused(Code::FailedPrecondition, "AGENT_REFUSED", id, &why)
        })
    }

    async fn remove(&self) {
        // The sweep of old folders makes up for a failure.
        let _ = self.run(TaskFolders::remove).await;
    }
}

/// A message that is on its way to an agent.
struct Chat {
    host: Host,
    id: AgentId,
    folder: Folder,
    open: OpenMessage,
    accepts_data: bool,
    accepts_events: bool,
    is_serial: bool,
    /// True if the message has files that no later message can refer to.
    has_passing_files: bool,
    answers: mpsc::Sender<Result<SendMessageResponse, Status>>,
}

impl Chat {
    /// Passes the reply on, and tells the leader when the agent is free again.
    async fn run(self, ready: Ready, turn: Turn, permits: [Option<OpenCall>; 2]) {
        self.host.observed().report_chats(&self.id);
        // A turn without an end must not hold a connection and keep its agent awake for ever.
        let abandoned = async {
            self.answers.closed().await;
            tokio::time::sleep(Duration::from_secs(MESSAGE_SECONDS_MAX)).await;
        };
        let last: Option<Result<SendMessageResponse, Status>> = tokio::select! {
            last = self.converse(ready, turn) => Some(last),
            () = abandoned => None,
        };
        drop(permits);
        match last {
            Some(last) => drop(self.answers.send(last).await),
            None => self.host.observed().report_chats(&self.id),
        }
    }

    /// Streams all parts but the last, and returns the last part.
    async fn converse(&self, ready: Ready, turn: Turn) -> Result<SendMessageResponse, Status> {
        // A caller that has gone, or that does not read, must not hold up the agent's tasks.
        let takes_deltas: &AtomicBool = &AtomicBool::new(true);
        let wait: Duration = if self.is_serial { DELTA_WAIT } else { Duration::MAX };
        let on_part = |part: Part| async move {
            let answer: SendMessageResponse =
                SendMessageResponse { part: Some(part), ..Default::default() };
            if takes_deltas.load(Ordering::Relaxed)
                && self.answers.send_timeout(Ok(answer), wait).await.is_err()
            {
                takes_deltas.store(false, Ordering::Relaxed);
            }
        };
        let events: Option<Box<TurnEvents>> =
            self.accepts_events.then(|| TurnEvents::new(ready.ending.masks()).into());
        let (reply, mut details): (_, ReplyDetails) =
            ready.logged_in.run_with_events(events, on_part).await;
        let outcome = match &reply {
            Ok(_) => Some(Outcome::Replied),
            Err(Unanswered::NotNow(_)) => None,
            Err(_) if turn.has_failed_call() => Some(Outcome::FailedAtModel),
            Err(_) if details.is_unread => Some(Outcome::FailedUnread),
            Err(_) => Some(Outcome::Failed),
        };
        if let Some(outcome) = outcome {
            self.host.observed().close_message(&self.id, &self.open, outcome);
        }
        let usage: Option<TokenCounts> = turn.close(&mut details).await.map(Into::into);
        self.host.observed().report_chats(&self.id);
        if self.has_passing_files && reply.is_ok() && !details.is_in_file {
            self.folder.remove().await;
        }
        let mut text: String = joined(&ready.ending.secure(reply).await?);
        if details.is_cut && self.is_serial {
            let why: String = format!("failed: {REPLY_CUT}");
            return Err(refused(Code::FailedPrecondition, "AGENT_REFUSED", &self.id, &why));
        }
        // A gateway's customer can ask for the rest. OpenClaw adds such a line by itself.
        if details.is_cut && !text.lines().next_back().is_some_and(|it| it.contains(LIMIT)) {
            text.extend(["\n\n[This reply is cut at the model's ", LIMIT, ".]"]);
        }
        let mut is_inexact: bool = details.is_altered;
        if details.is_in_file {
            is_inexact = !self.pass_file(&mut text).await.map_err(|error| {
                let why: String = format!("has replied, but its reply cannot be sent: {error}");
                refused(Code::FailedPrecondition, "AGENT_REFUSED", &self.id, &why)
            })?;
        }
        let part: Option<Part> = Some(Part::Reply(text));
        Ok(SendMessageResponse {
            part,
            usage,
            is_inexact,
            is_cut: details.is_cut,
            ..Default::default()
        })
    }

    /// Sends the runner's file as `data`, or puts it into `text`. Returns whether `text` is exact.
    async fn pass_file(&self, text: &mut String) -> io::Result<bool> {
        let mut file: File = self.folder.run(|all, name| all.read(name, "result")).await?.into();
        let bytes: u64 = file.metadata().await?.len();
        if bytes > TEXT_BYTES_MAX {
            // The open file stays readable, and a failure leaves the file to the sweep.
            let _ = self.folder.run(|all, name| all.remove(&format!("{name}/result"))).await;
        }
        let most: u64 = if self.accepts_data { TASK_FILES_BYTES_MAX } else { TEXT_BYTES_MAX };
        if bytes > most {
            return Err(io::Error::other(format!("it is longer than {} MiB", most >> 20)));
        }
        if !self.accepts_data {
            let whole: Vec<u8> = read(&mut file, bytes).await?;
            *text = String::from_utf8_lossy(&whole).into();
            return Ok(text.as_bytes() == whole);
        }
        let mut rest: u64 = bytes;
        while rest > 0 {
            let data: Vec<u8> = read(&mut file, rest.min(PIECE_BYTES)).await?;
            rest -= data.len() as u64;
            let piece: SendMessageResponse = SendMessageResponse { data, ..Default::default() };
            self.answers.send(Ok(piece)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(false)
    }
}

/// Reads exactly `bytes` bytes.
async fn read(file: &mut File, bytes: u64) -> io::Result<Vec<u8>> {
    let mut data: Vec<u8> = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
    file.read_exact(&mut data).await?;
    Ok(data)
}

impl Host {
    /// Sends a message to an agent on this node, and streams the reply.
    ///
    /// # Errors
    /// If the agent does not run here, takes no messages, or the request is not valid. The
    /// agent has not seen the message then.
    pub async fn send_message(
        &self,
        id: &AgentId,
        message: SendMessageRequest,
    ) -> Result<Answers<SendMessageResponse>, Status> {
        check_message(&message)?;
        let folder: Folder = Folder::new(self, id, &message);
        let target: Target = self.reach(id).await?;
        // A stop does not wait for a turn, which may take hours. The fleet's rule repeats the turn.
        target.calls().admit(CallKind::Request).ok_or_else(|| self.ending(id))?;
        let open = self.observed().open_message(id, &message);
        let SendMessageRequest { text, to, request_id, no_commands, accepts_data, .. } = message;
        let session: SessionName = SessionName::of_message(&message.session);
        let has_files: bool = !message.attachments.is_empty();
        let permits: [Option<OpenCall>; 2] = [
            no_commands.then(|| MESSAGES.permit(id)).transpose()?,
            has_files.then(|| WITH_FILES.permit(id)).transpose()?,
        ];
        let definition: &Definition = self.definition(&target)?.0;
        let path: String = format!("{}/{DIRECTORY}/{}", home(id), folder.name);
        let Packed { text, images, mut stored } =
            attachments::pack(definition, &path, text, message.attachments).map_err(|why| {
                let why: String = format!("has a runtime with a mistake in [attachments]: {why}");
                refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, &why)
            })?;
        let mut text: String = match &definition.conversation {
            Some(conversation) if no_commands => conversation.without_command("Message:", &text),
            _ => text,
        };
        let bytes_max = definition.conversation.as_ref().and_then(|it| it.text_bytes_max);
        let whole = long_text::shorten(&mut text, bytes_max, &path);
        stored.extend(whole.map(|whole| (long_text::FILE.into(), whole.into())));
        let add = |mut variables: Variables| {
            if has_files || accepts_data {
                variables =
                    variables.with_task(&TaskOptions { folder: path, ..Default::default() });
            }
            variables
                .with("text", text)
                .with_session(session.as_str())
                .with("to", to)
                .with("request", &request_id)
                .with_json("images", if images.is_empty() { "".into() } else { images.into() })
                .with_json("log", false.into())
        };
        let ready: Ready = self.converse(target, Kind::Message, add).await?;
        let has_passing_files: bool = session.is_once() && !stored.is_empty();
        folder.store(id, stored).await?;
        self.note_use(id);
        let is_serial: bool = definition.turn.is_some();
        let turn: Turn =
            self.observed().turns.open(id, &request_id, TurnKind::of(definition, true));
        let (answers, receiver) = mpsc::channel(PARTS_WAITING);
        let (host, id): (Self, AgentId) = (self.clone(), id.clone());
        let chat: Chat = Chat {
            host,
            id,
            folder,
            open,
            accepts_data,
            accepts_events: message.accepts_events,
            is_serial,
            has_passing_files,
            answers,
        };
        let guest = test_guests::admit(&session);
        fleet_runtime::spawn(chat.run(ready, turn, permits).map(|()| drop(guest)));
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }
}
