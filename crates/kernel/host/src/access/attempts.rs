//! `AttemptService`: keeps the latest attempt of each agent, whichever leader asks for it.
//!
//! An attempt goes on between the leader's calls, so a new leader finds it. A restarted daemon has
//! forgotten its attempts, and asks the agents again under the same request ids.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_proto::host::{
    ReadTaskLogRequest, ReadTaskLogResponse, ReadWorkRequest, ReadWorkResponse, RunAttemptRequest,
    RunAttemptResponse, SecureHomeRequest, SecureHomeResponse,
    attempt_service_server::AttemptService,
};
use fleet_types::{AgentId, TaskId};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{CopyBarrier, attempt_log::AttemptLog, delivery::Delivery};
use crate::{
    homes::{arrival::follows, demands::Outcome},
    host::Host,
    node::{
        task_files::{TaskFiles, TaskFolder},
        task_logs::TaskLogs,
    },
};

/// Longest time for which a call waits for the end of an attempt.
pub const POLL: Duration = Duration::from_secs(20);

/// The latest attempt of an agent.
#[derive(Clone)]
struct Slot {
    revision: u64,
    stop: CancellationToken,
    end: watch::Receiver<Option<RunAttemptResponse>>,
}

/// Implementation of the service for one host.
pub struct Attempts {
    host: Host,
    logs: Arc<TaskLogs>,
    files: TaskFiles,
    slots: Mutex<BTreeMap<AgentId, Slot>>,
}

fn parse_agent(name: &str) -> Result<AgentId, Status> {
    name.parse().map_err(|_| Status::invalid_argument(format!("{name:?} names no agent")))
}

fn unavailable(why: impl ToString) -> Status {
    Status::unavailable(why.to_string())
}

impl Attempts {
    /// Serves the agents of `host`, and keeps their output below `data_dir`.
    pub fn new(host: Host, data_dir: &Path, files: TaskFiles) -> Self {
        Self { host, logs: TaskLogs::open(data_dir), files, slots: Mutex::default() }
    }

    /// Returns the attempt that a request names, and begins the attempt if it is new.
    fn slot(&self, request: RunAttemptRequest) -> Result<Slot, Status> {
        let id = parse_agent(&request.agent)?;
        let mut slots = self.slots.lock().expect("no holder panics");
        let previous = slots.get(&id).cloned();
        match &previous {
            Some(known) if known.revision == request.revision => return Ok(known.clone()),
            Some(known) if known.revision > request.revision => {
                return Err(Status::failed_precondition("the agent has begun a later attempt"));
            }
            Some(_) => {}
            None => slots
                .retain(|id, slot| slot.end.borrow().is_none() || self.host.assigned(id).is_some()),
        }
        let (ended, end) = watch::channel(None);
        let slot = Slot { revision: request.revision, stop: CancellationToken::new(), end };
        if request.must_stop {
            slot.stop.cancel();
        }
        slots.insert(id.clone(), slot.clone());
        let task = TaskId(request.task);
        let log = AttemptLog::new(self.host.clone(), id.clone(), &self.logs, task, request.number);
        let folder: TaskFolder = self.files.folder(&id, &request);
        let delivery = Delivery::new(self.host.clone(), id, request, log, folder);
        let stop = slot.stop.clone();
        fleet_runtime::spawn(async move {
            // An agent that outlasts the lease of its node may still work on the previous attempt.
            if let Some(mut previous) = previous {
                previous.stop.cancel();
                let _ = previous.end.wait_for(Option::is_some).await;
            }
            ended.send_replace(Some(Box::pin(delivery.run(&stop)).await));
        });
        Ok(slot)
    }
}

#[fleet_proto::service]
impl AttemptService for Attempts {
    async fn run_attempt(&self, request: RunAttemptRequest) -> Result<RunAttemptResponse, Status> {
        self.host.check_leader(request.addressee).await?;
        let must_stop = request.must_stop;
        let mut slot = self.slot(request)?;
        if must_stop {
            slot.stop.cancel();
        }
        let end = match timeout(POLL, slot.end.wait_for(Option::is_some)).await {
            Ok(ended) => ended.map_err(unavailable)?.clone(),
            Err(_) => None,
        };
        Ok(end.unwrap_or_default())
    }

    async fn secure_home(&self, request: SecureHomeRequest) -> Result<SecureHomeResponse, Status> {
        let SecureHomeRequest { agent, generation, is_copy } = request;
        let id = parse_agent(&agent)?;
        let homes = self.host.homes();
        if is_copy {
            if !homes.update_now(&id, generation).await {
                return Err(unavailable("this node keeps no copy of the HOME"));
            }
        } else {
            let lost = || unavailable("this node has lost the agent");
            let assignment = self.host.assigned(&id).filter(|it| it.generation == generation);
            let assignment = assignment.ok_or_else(lost)?;
            // The success of a task is an acknowledgement, for which the list must account.
            if CopyBarrier::new(&self.host, &id, &assignment).pass().await == Outcome::Lost {
                return Err(lost());
            }
            if !follows(&assignment) {
                homes.sync_home(&id).await.map_err(unavailable)?;
            }
        }
        Ok(SecureHomeResponse {})
    }

    async fn read_work(&self, request: ReadWorkRequest) -> Result<ReadWorkResponse, Status> {
        let id: AgentId = parse_agent(&request.agent)?;
        Ok(self.host.work_of(&id).await.unwrap_or_default())
    }

    async fn read_task_log(
        &self,
        request: ReadTaskLogRequest,
    ) -> Result<ReadTaskLogResponse, Status> {
        let ReadTaskLogRequest { task, offset, is_restricted } = request;
        if is_restricted && self.logs.lacks_masked(TaskId(task)) {
            return Ok(ReadTaskLogResponse::default());
        }
        let data =
            self.logs.read(TaskId(task), offset, is_restricted).await.map_err(unavailable)?;
        Ok(ReadTaskLogResponse { data, is_masked: is_restricted })
    }
}
