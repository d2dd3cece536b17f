//! Gives one attempt at a task to an agent, and finds out how the attempt ends.
//!
//! A lost connection says nothing about the work, so the host asks again under the same request id.
//! An attempt ends only with an answer, with the agent's process, or with a confirmed stop.
//! An agent that would do the work twice is not asked again. The host stops its work instead.

use std::{
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use fleet_core::scheduler::condition::Outcome as MessageOutcome;
use fleet_definition::{
    conversation::{Conversation, REPLY_CUT, ReplyDetails, TaskOptions},
    definition::Definition,
    template::Variables,
};
use fleet_proto::{
    host::{RunAttemptRequest, RunAttemptResponse, run_attempt_response::End},
    v1::{TokenCounts, agent::State, agent_spec::Idle},
};
use fleet_types::{AgentId, RuntimeName, SessionName, TaskId, limits::TASK_TEXT_BYTES_MAX};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    Target,
    attempt_log::AttemptLog,
    halting::{self, CONFIRM_MAX, Process},
    long_text,
};
use crate::{
    agent::{
        exchange::{LoggedIn, Unanswered, joined},
        outcomes::OpenMessage,
        turns::{Turn, TurnKind, Turns},
    },
    host::Host,
    node::{rest::Visit, task_files::TaskFolder},
};

/// Pause before the host asks an agent again, or looks at its process again.
const PAUSE: Duration = Duration::from_millis(200);
/// Pause between two looks at the epoch of the node.
const EPOCH_PAUSE: Duration = Duration::from_secs(2);
/// Most passing refusals in one attempt. An agent may answer one id with the same refusal for ever.
const REFUSALS_MAX: u32 = 100;
/// Time by which the agent's own limit exceeds that of the attempt, so that the leader acts first.
const MARGIN_SECONDS: u64 = 30;
/// First line of a prompt that the runtime would otherwise take for a command.
const HARMLESS_START: &str = "Task:";
/// Time in which the host learns that a connection has broken because the process has ended.
const EXIT_NOTICE: Duration = Duration::from_secs(1);

/// Time for which an agent that was started for a task waits for the prompt, in milliseconds.
const NEXT_ATTEMPT_MS: u64 = 5_000;

/// One attempt.
pub(super) struct Delivery {
    host: Host,
    id: AgentId,
    request: RunAttemptRequest,
    log: AttemptLog,
    folder: TaskFolder,
    /// Open from the first sending of the prompt.
    turn: OnceLock<Turn>,
    /// Details of the agent's latest answer.
    details: Mutex<ReplyDetails>,
    /// True if the agent may have got the prompt.
    may_have_acted: AtomicBool,
    /// Number of times that the agent has refused the prompt for now.
    refusals: AtomicU32,
}

impl Process for Delivery {
    fn lives(&self) -> bool {
        self.host.may_have_process(&self.id, self.request.pid)
    }

    fn runs_freely(&self) -> bool {
        !self.is_ending() && !self.host.is_held_back(&self.id)
    }

    fn terminate(&self) {
        tracing::warn!(agent = %self.id, "terminating an agent that does not stop its task");
        self.host.terminate_process(&self.id, self.request.pid);
    }

    fn kill(&self) {
        tracing::warn!(agent = %self.id, "killing an agent that does not stop its task");
        self.host.kill_processes(&self.id);
    }
}

impl Delivery {
    pub(super) fn new(
        host: Host,
        id: AgentId,
        request: RunAttemptRequest,
        log: AttemptLog,
        folder: TaskFolder,
    ) -> Self {
        Self {
            // An attempt for a resting agent names no process, and so has reached none.
            may_have_acted: AtomicBool::new(!request.is_first_call && request.pid != 0),
            host,
            id,
            request,
            log,
            folder,
            turn: OnceLock::new(),
            details: Mutex::default(),
            refusals: AtomicU32::new(0),
        }
    }

    /// Returns once the agent no longer works on the attempt.
    pub(super) async fn run(self, stop: &CancellationToken) -> RunAttemptResponse {
        let (mut end, mut text) = tokio::select! {
            biased;
            // The leader counts the attempt as lost, and an agent may outlast its node's lease.
            () = self.epoch_ended() => (self.halt().await, String::new()),
            () = stop.cancelled() => (self.halt().await, String::new()),
            answer = self.deliver() => answer,
        };
        let mut details: ReplyDetails = self.details.into_inner().expect("no holder panics");
        let usage: Option<TokenCounts> = match self.turn.into_inner() {
            Some(turn) => turn.close(&mut details).await.map(Into::into),
            None => None,
        };
        if end == End::Replied && details.is_cut {
            (end, text) = (End::Failed, REPLY_CUT.into());
        }
        match end {
            End::Replied => self.log.finish(&text, true, text.len() > TASK_TEXT_BYTES_MAX).await,
            End::Failed => self.log.finish(&text, false, true).await,
            _ => {}
        }
        let mut answer: RunAttemptResponse = self.folder.finish(end, text).await;
        let lacks_file: bool = details.is_in_file && answer.archive.is_none();
        if answer.end() == End::Replied && (details.is_altered || lacks_file) {
            (answer.is_cut, answer.archive) = (true, None);
        }
        RunAttemptResponse { usage, ..answer }
    }

    fn may_have_acted(&self) -> bool {
        self.may_have_acted.load(Ordering::Relaxed)
    }

    async fn epoch_ended(&self) {
        let epoch = self.request.addressee.unwrap_or_default().epoch;
        loop {
            sleep(EPOCH_PAUSE).await;
            if self.host.epoch().0 != epoch {
                return;
            }
        }
    }

    async fn await_exit(&self) {
        while self.lives() {
            sleep(PAUSE).await;
        }
    }

    /// Returns whether the host is ending the process, which makes the agent report an error.
    fn is_ending(&self) -> bool {
        let assigned = self.host.assigned(&self.id);
        let seen = self.host.observed().of(&self.id);
        assigned.is_none_or(|it| it.is_moving || !it.run)
            || seen.is_none_or(|it| it.pid != self.request.pid || it.state() == State::Stopping)
    }

    /// Finds the process of the attempt, and wakes the process if it sleeps.
    async fn reach(&self) -> Result<Target, String> {
        let target = self.host.reach(&self.id).await.map_err(|away| away.message().to_owned())?;
        let is_same = target.pid == self.request.pid
            && target.assignment.generation == self.request.generation;
        is_same.then_some(target).ok_or_else(|| "the agent has another process".to_owned())
    }

    /// Adds the variables that name the conversation.
    fn addressed(&self, variables: Variables) -> Variables {
        let session: SessionName =
            SessionName::of_task(&self.request.session, TaskId(self.request.task));
        variables.with_session(session.as_str()).with("to", "")
    }

    fn request_id(&self) -> String {
        format!("{}-{}", TaskId(self.request.task), self.request.revision)
    }

    /// Opens the turn of the attempt, unless the prompt would wait behind a message.
    ///
    /// The time limit of an attempt runs from its start, so the task must wait at the leader.
    fn open_turn(&self, definition: &Definition) -> Result<(), Unanswered> {
        let turns: &Turns = &self.host.observed().turns;
        if !self.may_have_acted() && turns.is_in_chat(&self.id) {
            return Err(Unanswered::NotNow("the agent answers a message".into()));
        }
        self.host.note_use(&self.id);
        let kind: TurnKind = TurnKind::of(definition, false);
        let turn: &Turn = self.turn.get_or_init(|| turns.open(&self.id, &self.request_id(), kind));
        if !self.request.is_first_call {
            turn.note_late_start();
        }
        Ok(())
    }

    /// Sends the prompt once, and returns the reply.
    async fn ask(&self) -> Result<String, Unanswered> {
        let target = self.reach().await.map_err(Unanswered::NotNow)?;
        let definition = self.host.definition(&target);
        let (definition, variables) =
            definition.map_err(|away| Unanswered::NotNow(away.message().into()))?;
        let conversation = definition.conversation.as_ref();
        let Some((conversation, message)) =
            conversation.and_then(|it| Some((it, it.message.as_ref()?)))
        else {
            let why = format!("the runtime {} takes no messages", definition.name);
            return Err(Unanswered::Refused(why));
        };
        let is_own_session = self.request.session.is_empty() && definition.turn.is_none();
        if self.request.number > 1 && is_own_session && !self.may_have_acted() {
            // A restarted gateway resumes an interrupted turn by itself, beside the next attempt.
            let _ = timeout(CONFIRM_MAX, self.cancel("")).await;
        }
        let mut text: String = conversation.without_command(HARMLESS_START, &self.request.text);
        // The input of a plain command may be a script.
        if definition.turn.as_ref().is_none_or(|turn| turn.reply.is_some()) {
            text.push_str(self.folder.note());
        }
        let bytes_max = conversation.text_bytes_max;
        if let Some(whole) = long_text::shorten(&mut text, bytes_max, &self.folder.path()) {
            self.folder.write(long_text::FILE, whole).await.map_err(Unanswered::Refused)?;
        }
        let options: TaskOptions = TaskOptions {
            folder: self.folder.path(),
            clean_workspace: self.request.clean_workspace,
            attempt: self.request.number,
        };
        let variables = self
            .addressed(variables)
            .with_task(&options)
            .with("text", text)
            .with("request", self.request_id())
            .with_json("log", true.into())
            .with_json("seconds_max", (self.request.seconds_max + MARGIN_SECONDS).into());
        let logged_in = LoggedIn::new(conversation, message, &variables).await;
        let logged_in =
            logged_in.map_err(|why| Unanswered::NotNow(why).masked(&target.assignment))?;
        self.open_turn(definition)?;
        let had_acted = self.may_have_acted.swap(true, Ordering::Relaxed);
        let observed = self.host.observed();
        let open =
            OpenMessage::of_task(observed.of(&self.id), &self.request_id(), &self.request.text);
        let (answer, details) = logged_in.run_turn(|part| self.log.add(part)).await;
        if answer.is_ok() {
            observed.close_message(&self.id, &open, MessageOutcome::Replied);
        } else if details.is_unread && !self.turn.get().is_some_and(Turn::has_failed_call) {
            observed.close_message(&self.id, &open, MessageOutcome::FailedUnread);
        }
        *self.details.lock().expect("no holder panics") = details;
        if matches!(answer, Err(Unanswered::NotNow(_))) {
            self.may_have_acted.store(had_acted, Ordering::Relaxed);
            self.refusals.fetch_add(1, Ordering::Relaxed);
        }
        Ok(joined(&answer.map_err(|why| why.masked(&target.assignment))?))
    }

    fn conversation(&self) -> Option<&Conversation> {
        let runtime: RuntimeName =
            self.host.assigned(&self.id)?.spec.as_ref()?.runtime.parse().ok()?;
        self.host.runtimes().get(&runtime)?.conversation.as_ref()
    }

    /// Ends an attempt whose reply the host cannot ask for again.
    async fn abandon(&self) -> (End, String) {
        if timeout(EXIT_NOTICE, self.await_exit()).await.is_ok() || self.is_ending() {
            self.await_exit().await;
            return (End::ProcessGone, String::new());
        }
        self.halt().await;
        (End::Failed, "the connection to the agent ended before its reply was complete".into())
    }

    async fn deliver(&self) -> (End, String) {
        if let Err(why) = self.folder.open().await {
            self.halt().await;
            return (End::Failed, why);
        }
        let _awake: Option<Visit> = self.lives().then(|| self.host.visit(&self.id)).flatten();
        while self.lives() {
            if self.may_have_acted() && self.conversation().is_some_and(|it| !it.is_repeatable()) {
                return self.abandon().await;
            }
            match self.ask().await {
                Ok(reply) => return (End::Replied, reply),
                Err(Unanswered::Refused(_)) if self.is_ending() => self.await_exit().await,
                Err(Unanswered::Refused(why)) => return (End::Failed, why),
                Err(_) if !self.may_have_acted() => break,
                Err(Unanswered::NotNow(why))
                    if self.refusals.load(Ordering::Relaxed) > REFUSALS_MAX =>
                {
                    self.halt().await;
                    return (End::Failed, why);
                }
                Err(_) => sleep(PAUSE).await,
            }
        }
        if self.may_have_acted() {
            return (End::ProcessGone, String::new());
        }
        match self.start_for_next_attempt().await {
            Some(cause) => (End::Failed, cause),
            None => (End::Undelivered, String::new()),
        }
    }

    /// Starts an agent that rests, and returns the cause if the start fails.
    ///
    /// The prompt goes with the next attempt, because the log must name the process that gets it.
    async fn start_for_next_attempt(&self) -> Option<String> {
        self.host.assigned(&self.id)?.spec.as_ref().filter(|spec| spec.idle() == Idle::Stop)?;
        match self.host.reach(&self.id).await {
            Ok(target) => {
                target.visit?.keep(NEXT_ATTEMPT_MS);
                None
            }
            Err(refusal) => {
                let state: State = self.host.observed().of(&self.id)?.state();
                let has_failed: bool = matches!(state, State::BackingOff | State::CrashLooping);
                (has_failed && self.request.pid == 0).then(|| refusal.message().to_owned())
            }
        }
    }

    /// Asks the agent to stop working on a request, or with an empty id on the whole conversation.
    /// Returns whether the agent has confirmed that.
    async fn cancel(&self, request_id: &str) -> Option<()> {
        let target = self.reach().await.ok()?;
        let (definition, variables) = self.host.definition(&target).ok()?;
        let conversation = definition.conversation.as_ref()?;
        let variables = self.addressed(variables).with("request", request_id);
        let logged_in = LoggedIn::new(conversation, conversation.cancel.as_ref()?, &variables);
        logged_in.await.ok()?.run(|_| async {}).await.ok().map(drop)
    }

    /// Stops the work on the attempt, if need be together with the agent.
    async fn halt(&self) -> End {
        if !self.may_have_acted() {
            return End::Undelivered;
        }
        if self.conversation().is_some_and(|it| it.closing_cancels) {
            return End::Stopped;
        }
        let request_id = self.request_id();
        let confirmed = async {
            while self.cancel(&request_id).await.is_none() {
                sleep(PAUSE).await;
            }
        };
        // An agent that fell asleep would never use up its running time.
        let _awake: Option<Visit> = self.host.visit(&self.id);
        halting::enforce(self, confirmed).await;
        End::Stopped
    }
}
