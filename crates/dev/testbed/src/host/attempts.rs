//! `AttemptService` of the scripted host, which gives each attempt to one process, once.

use fleet_host::rules::{ATTEMPT_POLL, attempt_ended};
use fleet_host::task_files::TaskFolder;
use fleet_proto::host::{
    ReadTaskLogRequest, ReadTaskLogResponse, ReadWorkRequest, ReadWorkResponse, RunAttemptRequest,
    RunAttemptResponse, SecureHomeRequest, SecureHomeResponse,
    attempt_service_server::AttemptService, run_attempt_response::End,
};
use fleet_server::LocalHost;
use fleet_types::AgentId;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{ScriptedHost, State, agent::Process, service::no_files};
use crate::script::Outcome;

/// The latest attempt of an agent.
#[derive(Clone)]
pub(super) struct Attempt {
    revision: u64,
    stop: CancellationToken,
    end: Shared<BoxFuture<'static, RunAttemptResponse>>,
}

impl Attempt {
    pub(super) fn has_ended(&self) -> bool {
        self.end.peek().is_some()
    }
}

fn parse_agent(name: &str) -> Result<AgentId, Status> {
    name.parse().map_err(|_| Status::invalid_argument(format!("{name:?} names no agent")))
}

impl ScriptedHost {
    /// Returns the attempt that a request names, and begins the attempt if it is new.
    fn attempt(&self, request: RunAttemptRequest) -> Result<Attempt, Status> {
        let id: AgentId = parse_agent(&request.agent)?;
        let revision: u64 = request.revision;
        let state: &mut State = &mut self.state();
        match state.attempts.get(&id) {
            Some(known) if known.revision == revision => return Ok(known.clone()),
            Some(known) if known.revision > revision => {
                return Err(Status::failed_precondition("the agent has begun a later attempt"));
            }
            Some(previous) => previous.stop.cancel(),
            None => {}
        }
        let stop: CancellationToken = CancellationToken::new();
        let delivering = self.clone().deliver(id.clone(), request, stop.clone());
        let attempt: Attempt = Attempt { revision, stop, end: delivering.boxed().shared() };
        // The attempt goes on between the leader's calls.
        tokio::spawn(attempt.end.clone());
        state.attempts.insert(id, attempt.clone());
        Ok(attempt)
    }

    async fn deliver(
        self,
        id: AgentId,
        request: RunAttemptRequest,
        stop: CancellationToken,
    ) -> RunAttemptResponse {
        if request.pid == 0 {
            stop.run_until_cancelled(self.until_started(&id)).await;
            return attempt_ended(End::Undelivered, String::new());
        }
        let is_meant = |it: &Process| {
            (it.pid, it.started_with.generation) == (request.pid, request.generation)
        };
        let process: Process = match self.reach(&id) {
            Ok(process) if is_meant(&process) && !request.must_stop => process,
            _ if request.is_first_call => return attempt_ended(End::Undelivered, String::new()),
            _ if request.must_stop => return attempt_ended(End::Stopped, String::new()),
            _ => return attempt_ended(End::ProcessGone, String::new()),
        };
        let folder: TaskFolder = self.files.folder(&id, &request);
        folder.open().await.expect("a writable HOME");
        if request.has_inputs {
            // Every scripted agent hands its inputs back.
            std::fs::rename(folder.path() + "/in", folder.path() + "/out").expect("the inputs");
        }
        let working = self.work(&id, &process, request.text, request.session);
        match stop.run_until_cancelled(working).await {
            Some(Outcome::Reply(text)) => folder.finish(End::Replied, text).await,
            Some(Outcome::Fail(text)) => attempt_ended(End::Failed, text),
            Some(Outcome::Crash) => attempt_ended(End::ProcessGone, String::new()),
            None => attempt_ended(End::Stopped, String::new()),
        }
    }
}

#[fleet_proto::service]
impl AttemptService for ScriptedHost {
    async fn run_attempt(&self, request: RunAttemptRequest) -> Result<RunAttemptResponse, Status> {
        self.check_leader(request.addressee).await?;
        let must_stop: bool = request.must_stop;
        let attempt: Attempt = self.attempt(request)?;
        if must_stop {
            attempt.stop.cancel();
        }
        let end: RunAttemptResponse = timeout(ATTEMPT_POLL, attempt.end).await.unwrap_or_default();
        self.connected().await;
        Ok(end)
    }

    async fn secure_home(&self, request: SecureHomeRequest) -> Result<SecureHomeResponse, Status> {
        self.connected().await;
        let SecureHomeRequest { agent, generation, is_copy } = request;
        if is_copy && self.update_copy(&parse_agent(&agent)?) != Some(generation) {
            return Err(Status::unavailable("this node keeps no copy of the HOME"));
        }
        Ok(SecureHomeResponse {})
    }

    async fn read_work(&self, request: ReadWorkRequest) -> Result<ReadWorkResponse, Status> {
        self.connected().await;
        let id: AgentId = parse_agent(&request.agent)?;
        let work: String = self.world.scripts.with(&id, |script| script.work.clone());
        Ok(ReadWorkResponse { work, pause_ms: 2_500 })
    }

    async fn read_task_log(&self, _: ReadTaskLogRequest) -> Result<ReadTaskLogResponse, Status> {
        no_files()
    }
}
