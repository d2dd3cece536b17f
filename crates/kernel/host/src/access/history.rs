//! Asks a runtime about its stored conversations, through the command in its table `history`.
//!
//! Requests about a bot's knowledge go to `fleet-knowledge` in the same way.
//!
//! The command has the agent's user and confinement, because the agent controls the store. The
//! daemon parses only the command's reply, and logs no part of a request or a reply.

use std::{cell::LazyCell, collections::BTreeMap, io, sync::Arc, time::Duration};

use fleet_definition::{
    history::{Failure, History, Reply, Request},
    masking::{Masks, quote_answer},
};
use fleet_home::HomeLabel;
use fleet_process::{AgentProcess, BesideAgent, LaunchSpec, LeaseCheck, Output};
use fleet_proto::{
    convert::api::home,
    error::invalid_field,
    host::{
        Assignment, GuestProtection, RecordErasureRequest, RecordProtectionRequest,
        guest_protection::Kind,
    },
};
use fleet_runtime::shares::on_thread;
use fleet_types::{AgentId, limits::ERASED_IDS_MAX};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{CopyBarrier, history_readers::ReaderGroup, open_calls::OpenCalls, refused};
use crate::{
    agent::{
        erasures::{self, Erasures},
        start_key::StartKey,
    },
    homes::{arrival::follows, demands::Outcome},
    host::{Host, class_of},
};

/// Longest time for a read, with the wait for its turn.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest time for a change, without the wake and the copy.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const REPLY_BYTES_MAX: usize = 3 << 20;

static CALLS: OpenCalls = OpenCalls::new(16, "calls about conversations");

/// Each guest of a bot may search at the same moment.
static SEARCHES: OpenCalls = OpenCalls::new(256, "calls about knowledge");

/// One request to one agent.
#[derive(Clone)]
struct Call {
    host: Host,
    id: AgentId,
    assignment: Arc<Assignment>,
    is_about_knowledge: bool,
    /// True for the export of knowledge, which a bot keeps even without the key `knowledge`.
    is_export: bool,
}

impl Call {
    fn away(&self, why: impl ToString) -> Status {
        self.host.away(&self.id, &why.to_string())
    }

    fn unsupported(&self, why: &str) -> Status {
        refused(Code::FailedPrecondition, "NOT_SUPPORTED", &self.id, why)
    }

    fn failed(&self, why: &str) -> Status {
        let node = &self.host.node().node_name;
        if self.is_about_knowledge {
            let why = format!(
                "cannot use its knowledge on {node}: the reader {why}; try again, or save a large \
                 file in parts or in another format"
            );
            return refused(Code::FailedPrecondition, "AGENT_REFUSED", &self.id, &why);
        }
        let why = format!(
            "gives no answer about its conversations on {node}: the runtime's command {why}; try \
             again, or install the runtime there again"
        );
        refused(Code::FailedPrecondition, "AGENT_REFUSED", &self.id, &why)
    }

    fn refusal(&self, failure: Failure, words: &str) -> Status {
        let id = &self.id;
        let words = quote_answer(words, &self.assignment);
        match failure {
            Failure::NotFound => {
                let why = "has no such conversation: `conversation list` shows the ids";
                refused(Code::NotFound, "CONVERSATION_NOT_FOUND", id, why)
            }
            Failure::NotTakenOver => {
                let why = "still answers in this conversation: take the conversation over first";
                refused(Code::FailedPrecondition, "NOT_TAKEN_OVER", id, why)
            }
            Failure::BadCursor => {
                let why = "no earlier page has this token: begin without a token";
                invalid_field("PAGE_TOKEN_INVALID", "page_token", "", why)
            }
            Failure::Unreadable => invalid_field("KNOWLEDGE_INVALID", "file", "", words),
            Failure::UploadLost => {
                let why = "lacks the earlier parts of this file: send the file again";
                refused(Code::FailedPrecondition, "UPLOAD_LOST", id, why)
            }
            Failure::Unsupported => self.unsupported(&format!("cannot do that: {words}")),
            Failure::NotNow => {
                let why = format!("takes no request for now: {words}");
                refused(Code::Unavailable, "AGENT_NOT_NOW", id, &why)
            }
            Failure::Refused => {
                refused(Code::FailedPrecondition, "AGENT_REFUSED", id, &format!("refused: {words}"))
            }
        }
    }

    fn knowledge_command(&self) -> Result<History, Status> {
        let Self { host, id, assignment, .. } = self;
        if !host.bot_of(id).is_some_and(|bot| bot.knowledge || self.is_export) {
            return Err(
                self.unsupported("searches no files: add `knowledge: true` to its key `bot`")
            );
        }
        let variables = host.node().variables(id, assignment, home(id).as_ref(), None);
        let command = History::of_knowledge(&variables);
        if command.is_installed(&variables) {
            return Ok(command);
        }
        let node = &host.node().node_name;
        Err(self.unsupported(&format!(
            "needs the program {} on {node}: install it",
            command.command[0]
        )))
    }

    /// Returns the command of the version that has written the agent's store. This blocks.
    fn launch_spec(&self) -> Result<LaunchSpec, Status> {
        let Self { host, id, assignment, .. } = self;
        let node = host.node();
        let definition = node.definition(assignment).map_err(|it| self.away(it.why))?;
        let runtime = &definition.name;
        let of_knowledge = self.is_about_knowledge.then(|| self.knowledge_command()).transpose()?;
        let Some(history) = of_knowledge.as_ref().or(definition.history.as_ref()) else {
            let why = format!("has the runtime {runtime}, which shows no conversations");
            return Err(self.unsupported(&why));
        };
        let version = host.homes().of(id).version().map(|it| it.to_string());
        let installed = node.installed(assignment, version.as_deref());
        let installed = installed.map_err(|it| self.away(it.why))?;
        let variables = node.variables(id, assignment, home(id).as_ref(), Some(&installed));
        if !history.is_installed(&variables) {
            return Err(self.unsupported(&format!(
                "uses an installation of {runtime} that shows no conversations: install {runtime} \
                 on {} again, and restart the agent",
                node.node_name
            )));
        }
        let fill = |text: &String| variables.fill(text).map_err(|why| self.away(why));
        // Other variables of the agent, such as NODE_OPTIONS, could change the command.
        let bot_variable = definition.bot.as_ref().map(|it| &it.variable);
        let stated = assignment.spec.iter().flat_map(|it| it.environment.clone());
        let mut environment: BTreeMap<String, String> =
            stated.filter(|(name, _)| name == "TZ" || Some(name) == bot_variable).collect();
        environment.insert("HOME".into(), home(id));
        for (name, template) in &history.environment {
            environment.insert(name.clone(), fill(template)?);
        }
        let command = history.command.iter().map(fill).collect::<Result<_, _>>()?;
        let plan = node.plan(id, assignment).map_err(|it| self.away(it.why))?;
        Ok(LaunchSpec { command, environment, ..node.rights(id, assignment, &plan.limits) })
    }

    async fn find_process(&self, pid: u32) -> io::Result<AgentProcess> {
        let group = self.host.agent_group(class_of(&self.assignment), &self.id);
        on_thread(&self.id.fleet, move || AgentProcess::find(pid, group)).await?
    }

    /// Runs the command, and returns its output.
    async fn run(
        &self,
        mut spec: LaunchSpec,
        agent: AgentProcess,
        request: &Request,
    ) -> Result<Vec<u8>, Status> {
        let class = self.host.class_context(class_of(&self.assignment));
        let lease = class.guard.current();
        let lease = lease.ok_or_else(|| self.away("there is no lease for its class here"))?;
        spec.lease = LeaseCheck { status: class.guard.status_file(), epoch: lease.epoch.0 };
        let key = StartKey::of_helper(&self.id, &self.assignment).to_string();
        let started = BesideAgent::start(class.launcher.clone(), key, spec, agent, None).await;
        let (mut command, mut input) = started.map_err(|error| self.away(error))?;
        // The exit code tells more about a command that has not read its input.
        let _ = input.write(&serde_json::to_vec(request).expect("all keys are texts")).await;
        drop(input);
        let mut reply = Vec::new();
        while let Some(output) = command.output().await {
            // A trace on standard error could quote a guest.
            let Output::Normal(part) = output else { continue };
            reply.extend_from_slice(&part);
            if reply.len() > REPLY_BYTES_MAX {
                return Err(self.failed(&format!("wrote more than {REPLY_BYTES_MAX} bytes")));
            }
        }
        match command.wait().await.map_err(|error| self.away(error))? {
            0 => Ok(reply),
            super::command::KILLED
                if self.is_about_knowledge && class.guard.current().is_some() =>
            {
                Err(self.failed("has run out of memory"))
            }
            super::command::KILLED => Err(self.away("it has ended or lacks memory; try again")),
            code => Err(self.failed(&format!("ended with code {code}"))),
        }
    }

    async fn parse(&self, output: Vec<u8>) -> Result<Reply, Status> {
        let call = self.clone();
        let parsed = on_thread(&self.id.fleet, move || {
            let mut reply: Reply = serde_json::from_slice(&output).map_err(|error| {
                call.failed(&format!("wrote no valid reply (column {})", error.column()))
            })?;
            if let Some(failure) = reply.error {
                return Err(call.refusal(failure, &reply.message));
            }
            // A tool can show the agent's variables, which an owner may not read.
            let masks = LazyCell::new(|| Masks::for_answers(&call.assignment));
            reply.tool_texts().for_each(|it| *it = masks.apply(it));
            Ok(reply)
        });
        parsed.await.map_err(|error| self.away(error))?
    }

    /// Refuses a HOME that an earlier generation has left here, which could show erased words.
    fn check_home(&self) -> Result<(), Status> {
        let Self { host, id, assignment, .. } = self;
        let label = HomeLabel { uid: assignment.uid, generation: assignment.generation };
        if host.homes().is_replacing(id) || assignment.is_moving {
            Err(self.away("its HOME is being replaced or moved; try again in a moment"))
        } else if host.homes().home_label(id) == Some(label) {
            Ok(())
        } else if assignment.run {
            Err(self.away("it is starting"))
        } else {
            let why = "has not run on its node yet: start it with `agent start`";
            Err(refused(Code::FailedPrecondition, "AGENT_STOPPED", id, why))
        }
    }

    async fn test_erasures(&self, test: fn(&Erasures) -> bool) -> Result<bool, Status> {
        let erasures: Erasures = Erasures::of(&self.id, &self.assignment);
        on_thread(&self.id.fleet, move || test(&erasures)).await.map_err(|error| self.away(error))
    }

    /// Refuses an older HOME until its gateway has repeated the later erasures and blocks.
    async fn check_erasures(&self) -> Result<(), Status> {
        if self.is_about_knowledge || !self.test_erasures(Erasures::are_open).await? {
            return Ok(());
        }
        let why: &str = "has a HOME that may lack erasures or blocks";
        if self.host.bot_of(&self.id).is_none() {
            return Err(self.unsupported(&format!("{why}: give the agent the key `bot`")));
        }
        if !self.assignment.run {
            let why = format!("{why}: start it with `agent start`, so that it repeats them");
            return Err(refused(Code::FailedPrecondition, "AGENT_STOPPED", &self.id, &why));
        }
        // This starts a resting bot.
        drop(self.host.reach(&self.id).await?);
        Err(self.away(format!(
            "it {why}, and repeats them in its start; if that lasts, install its runtime again, and \
             restart it"
        )))
    }

    async fn read(&self, mut spec: LaunchSpec, request: &Request) -> Result<Reply, Status> {
        let class = self.host.class_context(class_of(&self.assignment));
        let reader = ReaderGroup::reserve(class.clone(), &self.id).await;
        self.check_home()?;
        self.check_erasures().await?;
        spec.groups = reader.create(&self.assignment).map_err(|error| self.away(error))?;
        let pid = self.host.observed().of(&self.id).map_or(0, |seen| seen.pid);
        let agent = AgentProcess::apart(self.find_process(pid).await.ok(), reader.group.clone());
        self.parse(self.run(spec, agent, request).await?).await
    }

    async fn change(&self, mut spec: LaunchSpec, request: &Request) -> Result<Reply, Status> {
        let target = self.host.reach(&self.id).await?;
        if target.assignment.generation != self.assignment.generation {
            return Err(self.host.moved(&self.id));
        }
        let class = self.host.class_context(class_of(&self.assignment));
        spec.groups = class.limiter.groups_of(&class.group_name(&self.id), target.pid);
        let agent = self.find_process(target.pid).await.map_err(|error| self.away(error))?;
        // The number of a further erasure would hide the missing ones.
        if matches!(request, Request::Erase { .. })
            && self.test_erasures(Erasures::need_start).await?
        {
            let why = "has a HOME that lacks an earlier erasure or block: restart the agent first";
            return Err(refused(Code::FailedPrecondition, "AGENT_REFUSED", &self.id, why));
        }
        let output = timeout(CHANGE_TIMEOUT, self.run(spec, agent, request)).await;
        let mut reply = self.parse(output.map_err(|_| self.timed_out(CHANGE_TIMEOUT))??).await?;
        match request {
            Request::Erase { guest, .. } => self.secure_erasure(guest, &mut reply).await?,
            // During a rolling upgrade, an order succeeds as in release 0.7.0, without a record.
            Request::Block { guest } => _ = self.protect(Kind::Block, guest, false).await?,
            Request::Unblock { guest } => _ = self.protect(Kind::Block, guest, true).await?,
            Request::Unlink { .. } => _ = self.protect(Kind::Unlink, "", false).await?,
            _ => self.await_copy().await?,
        }
        Ok(reply)
    }

    fn unrecorded(&self, why: &str) -> Status {
        let why = format!("has made the change, but cannot record that ({why}): repeat the call");
        refused(Code::Unavailable, "CHANGE_NOT_COPIED", &self.id, &why)
    }

    /// Brings a protection, or its end, into the HOME's note, the copy and the log, in this order.
    /// Returns false while a voter is too old to record protections.
    async fn protect(&self, kind: Kind, guest: &str, is_lifted: bool) -> Result<bool, Status> {
        let Self { host, id, assignment, .. } = self;
        let number: u64 = erasures::new_number();
        if !is_lifted {
            let noted = erasures::note_protection(Erasures::of(id, assignment), number).await;
            noted.map_err(|error| self.unrecorded(&error.to_string()))?;
        }
        // The log matters most if the copy lacks the protection.
        let copied: Result<(), Status> = self.await_copy().await;
        let protection = Some(GuestProtection { kind: kind.into(), number, guest: guest.into() });
        let request = RecordProtectionRequest { agent: id.to_string(), protection, is_lifted };
        let recorded = erasures::record_protection(host.shared(), &request).await;
        copied.and(recorded.map_err(|it| self.unrecorded(it.message())))
    }

    /// Brings a finished erasure into the HOME's note, the copy and the log, in this order.
    async fn secure_erasure(&self, guest: &str, reply: &mut Reply) -> Result<(), Status> {
        let Self { host, id, assignment, .. } = self;
        let erasure = erasures::note(Erasures::of(id, assignment)).await;
        let erasure: u64 = erasure.map_err(|error| self.unrecorded(&error.to_string()))?;
        let _erasing = host.homes().demands.begin_erasure(&(id.clone(), assignment.generation));
        let mut copied: Result<(), Status> = self.await_copy().await;
        if copied.is_ok() {
            // A call to the keeper that began before the erasure may have ended the first wait.
            copied = self.await_copy().await;
        }
        // The log matters most if the copy lacks the erasure.
        let guests = [guest.to_owned()].into_iter().chain(std::mem::take(&mut reply.guests));
        let guests: Vec<String> = guests.take(ERASED_IDS_MAX).collect();
        let request = RecordErasureRequest { agent: id.to_string(), erasure, guests };
        erasures::record(host.shared(), &request)
            .await
            .map_err(|it| self.unrecorded(it.message()))?;
        copied
    }

    /// Runs outside the agent's group, so that a large file cannot cost the bot its memory.
    async fn change_knowledge(&self, spec: LaunchSpec, request: &Request) -> Result<Reply, Status> {
        let _awake = self.host.reach(&self.id).await?;
        let reply = timeout(CHANGE_TIMEOUT, self.read(spec, request)).await;
        let reply = reply.map_err(|_| self.timed_out(CHANGE_TIMEOUT))??;
        let is_complete = match request {
            Request::DeleteKnowledge { .. } => true,
            Request::PutKnowledge { .. } => !reply.files.is_empty(),
            // Lost vectors can be made again, so only the last of them wait for the copy.
            _ => reply.coverage.embedded == reply.coverage.passages,
        };
        if is_complete {
            self.await_copy().await?;
        }
        Ok(reply)
    }

    /// Fails unless the loss of this node would keep the change, or the agent has no copy at all.
    async fn await_copy(&self) -> Result<(), Status> {
        let outcome = CopyBarrier::new(&self.host, &self.id, &self.assignment).pass().await;
        let has_copy = follows(&self.assignment) && self.host.homes().demands.has_keepers();
        if outcome == Outcome::Copied || (outcome == Outcome::Uncopied && !has_copy) {
            return Ok(());
        }
        let node = &self.host.node().node_name;
        let why = format!("has the change on {node}, but not in its copy yet: repeat the call");
        Err(refused(Code::Unavailable, "CHANGE_NOT_COPIED", &self.id, &why))
    }

    fn timed_out(&self, limit: Duration) -> Status {
        self.failed(&format!("did not end within {} s", limit.as_secs()))
    }
}

impl Host {
    /// Records an opt-out or the end of a link, which a bot of this node has in its HOME already.
    ///
    /// # Errors
    /// If there is no such bot, or if the log may lack the change.
    pub async fn record_protection(
        &self,
        id: &AgentId,
        kind: Kind,
        guest: &str,
        is_lifted: bool,
    ) -> Result<(), Status> {
        let assignment = self.assigned(id).ok_or_else(|| self.moved(id))?;
        let call = Call {
            host: self.clone(),
            id: id.clone(),
            assignment,
            is_about_knowledge: false,
            is_export: false,
        };
        if self.bot_of(id).is_none() {
            return Err(call.unsupported("has no guests: give the agent the key `bot`"));
        }
        let is_recorded: bool = Box::pin(call.protect(kind, guest, is_lifted)).await?;
        is_recorded.then_some(()).ok_or_else(|| call.unrecorded("a voter needs an upgrade"))
    }

    /// Reads or changes the stored conversations of an agent on this node. Only a change wakes it.
    ///
    /// # Errors
    /// If the agent is not here, its runtime has no table `history`, or the command fails.
    pub async fn ask_history(&self, id: &AgentId, request: &Request) -> Result<Reply, Status> {
        let assignment = self.assigned(id).ok_or_else(|| self.moved(id))?;
        let is_about_knowledge = request.is_about_knowledge();
        let _permit = if is_about_knowledge { &SEARCHES } else { &CALLS }.permit(id)?;
        let is_export: bool = matches!(request, Request::ExportKnowledge { .. });
        let call =
            Call { host: self.clone(), id: id.clone(), assignment, is_about_knowledge, is_export };
        let planning = call.clone();
        let spec = on_thread(&id.fleet, move || planning.launch_spec()).await;
        let spec = spec.map_err(|error| call.away(error))??;
        if is_about_knowledge && !request.only_reads() {
            return Box::pin(call.change_knowledge(spec, request)).await;
        }
        if !request.only_reads() {
            return Box::pin(call.change(spec, request)).await;
        }
        let reply = timeout(READ_TIMEOUT, Box::pin(call.read(spec, request))).await;
        reply.map_err(|_| call.timed_out(READ_TIMEOUT))?
    }
}
