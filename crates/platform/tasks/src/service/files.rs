//! Takes the input files of tasks, and serves whole results.

use std::{collections::BTreeSet, time::Duration};

use fleet_client::task_files::{check_file, check_size};
use fleet_control::auth::{
    caller::Caller,
    sealing::{keyed_number, open_text},
};
use fleet_core::{
    Rejection, State, TaskRejection,
    model::{Task, TaskArchive, TaskState, TaskText, TextKey},
};
use fleet_proto::{
    error::{from_rejection, invalid_field, status},
    host::{CommitUploadRequest, ReadArchiveResponse, WriteUploadRequest},
    resource,
    v1::{
        GetTaskResultRequest, GetTaskResultResponse, ListTaskFilesResponse, SubmitTaskRequest,
        TaskFile, UploadTaskFilesRequest,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, AgentName, FleetName, TaskId, limits::TASK_RESULT_SECONDS_MAX};
use prost::Message;
use tonic::{Code, Status};

use super::{parse_name, view::find};
use crate::{
    Tasks,
    leader::files::{Source, Transfer},
};

/// Longest id of an upload, in bytes.
const UPLOAD_ID_BYTES_MAX: usize = 64;
/// Most bytes in one call of an upload.
const DATA_BYTES_MAX: usize = 2 << 20;

/// Returns the time for which a result stays, in milliseconds; 0 for the default.
pub(super) fn parse_keep(stated: Option<prost_types::Duration>) -> Result<u64, Status> {
    let Some(stated) = stated.filter(|it| *it != prost_types::Duration::default()) else {
        return Ok(0);
    };
    let seconds: u64 = Duration::try_from(stated).map_or(0, |it| it.as_secs());
    if !(1..=TASK_RESULT_SECONDS_MAX).contains(&seconds) {
        let why: String = format!("{stated} is out of range: state from 1 s to 90 days");
        return Err(invalid_field("LIMIT_REACHED", "result_ttl", &stated.to_string(), why));
    }
    Ok(seconds * 1_000)
}

impl Tasks {
    fn transfer(&self) -> Transfer {
        let key: [u8; 32] = self.secrets.agent_token_key;
        Transfer::new(self.raft.clone(), self.identity.clone(), self.copies.clone(), key)
    }

    /// Returns a name for files on the voters, which no other caller can reach.
    fn private_number(&self, caller: &Caller, fleet: &FleetName, kind: &str, of: &[u8]) -> u64 {
        let owner: String = format!("{kind}\0{fleet}\0{}\0", caller.submitter());
        keyed_number(&self.secrets.agent_token_key, &[owner.as_bytes(), of].concat())
    }

    fn upload_number(&self, caller: &Caller, fleet: &FleetName, id: &str) -> Result<u64, Status> {
        if id.is_empty() || id.len() > UPLOAD_ID_BYTES_MAX {
            let why: String = format!("state a random text of 1 to {UPLOAD_ID_BYTES_MAX} bytes");
            return Err(invalid_field("INVALID_NAME", "upload_id", id, why));
        }
        Ok(self.private_number(caller, fleet, "upload", id.as_bytes()))
    }

    pub(super) async fn upload(
        &self,
        caller: &Caller,
        request: UploadTaskFilesRequest,
    ) -> Result<(), Status> {
        let UploadTaskFilesRequest { parent, upload_id, offset, data } = request;
        let fleet: FleetName = resource::parse_fleet("parent", &parent)?;
        let upload: u64 = self.upload_number(caller, &fleet, &upload_id)?;
        if data.len() > DATA_BYTES_MAX {
            let why: String = format!("send at most {DATA_BYTES_MAX} bytes in each call");
            return Err(invalid_field("TOO_LONG", "data", &data.len().to_string(), why));
        }
        check_size(offset.saturating_add(data.len() as u64))?;
        let check = |state: &State| match caller {
            Caller::Agent(agent) if !state.fleets_open_to(&agent.fleet).any(|it| *it == fleet) => {
                Err(from_rejection(&TaskRejection::NotCaller(agent.clone(), fleet.clone()).into()))
            }
            _ if state.fleets().contains_key(&fleet) => Ok(()),
            _ => Err(from_rejection(&Rejection::FleetUnknown(fleet.clone()))),
        };
        self.store.read(check).await??;
        let fleet: String = fleet.to_string();
        self.transfer().write_upload(WriteUploadRequest { fleet, upload, offset, data }).await
    }

    /// Checks the fields of a submission that concern files.
    pub(super) fn check_files(&self, request: &SubmitTaskRequest) -> Result<(), Status> {
        let SubmitTaskRequest { files, upload_id, clean_workspace, session, .. } = request;
        if *clean_workspace && !session.is_empty() {
            let why: &str =
                "a session belongs to the agent's own workspace; leave out either field";
            return Err(invalid_field("INVALID_ARGUMENTS", "clean_workspace", "true", why));
        }
        if files.is_empty() && !upload_id.is_empty() {
            let why: &str = "list the uploaded files in `files`";
            return Err(invalid_field("INVALID_NAME", "upload_id", upload_id, why));
        }
        let mut names: BTreeSet<String> = BTreeSet::new();
        files.iter().try_for_each(|file| check_file(&file.name, &mut names))?;
        check_size(files.iter().map(|it| it.size_bytes).fold(0, u64::saturating_add))
    }

    /// Refuses a clean workspace for a gateway, which would work in its own workspace anyway.
    pub(super) fn check_workspaces(
        &self,
        fleet: &FleetName,
        agents: &[AgentName],
    ) -> Result<(), Status> {
        let is_gateway = |id: &AgentId| {
            self.raft
                .read(|state| self.runtimes.get(&state.agent(id)?.spec.runtime))
                .is_some_and(|it| it.turn.is_none())
        };
        let id = |agent: &AgentName| AgentId { fleet: fleet.clone(), agent: agent.clone() };
        agents.iter().map(id).find(is_gateway).map_or(Ok(()), |id| {
            let why: String = format!(
                "agent {id} is a gateway, and only command-line agents offer a clean workspace"
            );
            Err(status(
                Code::FailedPrecondition,
                "NOT_SUPPORTED",
                why,
                &[("subject", &id.to_string())],
            ))
        })
    }

    /// Returns the archive with the files of a submission, once a majority of the voters has it.
    pub(super) async fn commit_inputs(
        &self,
        caller: &Caller,
        fleet: &FleetName,
        request: &SubmitTaskRequest,
    ) -> Result<Box<TaskArchive>, Status> {
        let files: Vec<TaskFile> = request.files.clone();
        let listed: Vec<u8> =
            files.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
        let request: CommitUploadRequest = CommitUploadRequest {
            fleet: fleet.to_string(),
            upload: self.upload_number(caller, fleet, &request.upload_id)?,
            key: self.private_number(caller, fleet, "inputs", &listed),
            files,
        };
        self.transfer().commit_upload(request).await.map(Box::new)
    }

    /// Returns a task that has succeeded, with its reply if the log has the whole reply.
    async fn succeeded(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<(Task, Option<String>), Status> {
        let name: (FleetName, TaskId) = parse_name(name)?;
        let read = |state: &State| {
            let text: Option<TaskText> = state.task_text(TextKey::Result(name.1)).cloned();
            find(state, caller, &name).map(|task| (task.clone(), text))
        };
        let (task, text): (Task, Option<TaskText>) = self.store.read(read).await??;
        super::view::check_call_is_open(caller, &task)?;
        if task.state != TaskState::Succeeded {
            let subject: String = format!("{}/{}", name.0, name.1);
            let why: String = format!("task {subject} has no result, because it has not succeeded");
            return Err(status(
                Code::FailedPrecondition,
                "NO_RESULT",
                why,
                &[("subject", &subject)],
            ));
        }
        let text: Option<String> = text
            .filter(|_| !task.is_cut && !task.is_result_expired(clock::cluster_now()))
            .and_then(|it| open_text(&self.secrets.sealing, &it.fleet, &it.sealed));
        Ok((task, text))
    }

    pub(super) async fn result_files(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<ListTaskFilesResponse, Status> {
        let task: Task = self.succeeded(caller, name).await?.0;
        let mut files: Vec<TaskFile> = Vec::new();
        // A cut result without an archive may have had files.
        if task.count_result_files() > 0 || (task.is_cut && task.result.is_none()) {
            files = self.transfer().read(&Source::of_result(&task)?, None, 0).await?.files;
            files.retain(|it| !it.name.is_empty());
        }
        Ok(ListTaskFilesResponse { files })
    }

    pub(super) async fn result_block(
        &self,
        caller: &Caller,
        request: &GetTaskResultRequest,
    ) -> Result<GetTaskResultResponse, Status> {
        let GetTaskResultRequest { name, file, offset } = request;
        let (task, text): (Task, Option<String>) = self.succeeded(caller, name).await?;
        if let Some(text) = text.filter(|_| file.is_empty()) {
            let data: Vec<u8> =
                text.bytes().skip(usize::try_from(*offset).unwrap_or(usize::MAX)).collect();
            return Ok(GetTaskResultResponse { data, size_bytes: text.len() as u64 });
        }
        let ReadArchiveResponse { files, data } =
            self.transfer().read(&Source::of_result(&task)?, Some(file), *offset).await?;
        let found: &TaskFile = files.first().ok_or_else(|| {
            let why: String = format!("the result has no file {file:?}; list the task's files");
            status(Code::NotFound, "TASK_FILE_NOT_FOUND", why, &[("subject", file)])
        })?;
        Ok(GetTaskResultResponse { data, size_bytes: found.size_bytes })
    }
}
