//! Keeps the input files of tasks on the voters, for as long as a task may need the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_control::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};
use fleet_core::{
    State,
    model::{TaskArchive, TaskState, TextKey},
};
use fleet_proto::{
    convert::storage::get_archive,
    error::status,
    host::{
        CommitUploadRequest, CommitUploadResponse, ListInputsRequest, RetainInputsRequest,
        WriteUploadRequest,
    },
    v1::TaskFile,
};
use fleet_types::NodeId;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::{ROUND_MAX, Source, Transfer, voters};

/// Time for which the other voters may answer after the majority. A repair serves the rest.
const STRAGGLER_MAX: Duration = Duration::from_secs(1);
/// Pause between two rounds of deletions and repairs.
const ROUND_PAUSE: Duration = Duration::from_secs(10);

/// Returns the error for the caller of an upload that has not reached a majority.
fn refusal(errors: Vec<Status>) -> Status {
    // A voter that answers again may complete the majority, unless more voters have refused.
    let (silent, refused): (Vec<Status>, Vec<Status>) =
        errors.into_iter().partition(|it| it.code() == Code::Unavailable);
    if let Some(full) = refused.iter().find(|it| it.code() == Code::ResourceExhausted) {
        return status(Code::ResourceExhausted, "QUEUE_FULL", full.message(), &[]);
    }
    if let Some(first) = silent.first().filter(|_| silent.len() > refused.len()) {
        return first.clone();
    }
    let wrong: Option<&Status> = refused.iter().find(|it| it.code() == Code::DataLoss);
    let why: &str = wrong.map_or("bytes are missing or have expired", Status::message);
    let message: String = format!("the upload is not complete ({why}); send the files again");
    status(Code::FailedPrecondition, "UPLOAD_INCOMPLETE", message, &[])
}

impl Transfer {
    /// Makes a call to each voter, and returns an answer once a majority has succeeded.
    async fn on_majority<T, F>(&self, call: impl Fn(NodeId) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut calls: FuturesUnordered<F> = self.raft.read(voters).into_iter().map(call).collect();
        let mut missing: usize = calls.len() / 2 + 1;
        let mut errors: Vec<Status> = Vec::new();
        while let Some(answer) = calls.next().await {
            match answer {
                Ok(answer) if missing == 1 => {
                    let _ = timeout(STRAGGLER_MAX, calls.count()).await;
                    return Ok(answer);
                }
                Ok(_) => missing -= 1,
                Err(error) => errors.push(error),
            }
        }
        Err(refusal(errors))
    }

    async fn write_on(&self, node: NodeId, request: WriteUploadRequest) -> Result<(), Status> {
        self.call(node, |mut it| async move { it.write_upload(request).await }).await.map(drop)
    }

    async fn commit_on(
        &self,
        node: NodeId,
        request: CommitUploadRequest,
    ) -> Result<TaskArchive, Status> {
        let CommitUploadResponse { archive } =
            self.call(node, |mut it| async move { it.commit_upload(request).await }).await?;
        get_archive(&archive.unwrap_or_default()).map_err(|it| Status::data_loss(it.to_string()))
    }

    /// Adds bytes to an upload.
    ///
    /// # Errors
    /// When no majority of the voters takes the bytes.
    pub async fn write_upload(&self, request: WriteUploadRequest) -> Result<(), Status> {
        self.on_majority(|node| self.write_on(node, request.clone())).await
    }

    /// Turns an upload into an archive.
    ///
    /// # Errors
    /// When no majority of the voters has the stated files on disk.
    pub async fn commit_upload(&self, request: CommitUploadRequest) -> Result<TaskArchive, Status> {
        self.on_majority(|node| self.commit_on(node, request.clone())).await
    }

    /// Copies an archive to a voter that lacks the archive.
    async fn repair(&self, node: NodeId, key: u64, source: &Source) -> Result<(), Status> {
        let fleet: String = source.request.fleet.clone();
        let files: Vec<TaskFile> = self.read(source, None, 0).await?.files;
        let mut end: u64 = 0;
        for file in &files {
            let start: u64 = end;
            loop {
                let data: Vec<u8> = self.read(source, Some(&file.name), end - start).await?.data;
                let request: WriteUploadRequest =
                    WriteUploadRequest { fleet: fleet.clone(), upload: key, offset: end, data };
                end += request.data.len() as u64;
                self.write_on(node, request).await?;
                if end - start >= file.size_bytes {
                    break;
                }
            }
        }
        self.commit_on(node, CommitUploadRequest { fleet, upload: key, key, files }).await.map(drop)
    }

    /// Returns the keys of the archives on a voter; none if the voter does not answer.
    async fn list(&self, node: NodeId) -> Option<(NodeId, BTreeSet<u64>)> {
        let list =
            |mut it: super::Client| async move { it.list_inputs(ListInputsRequest {}).await };
        Some((node, self.call(node, list).await.ok()?.keys.into_iter().collect()))
    }

    /// Deletes the surplus archives of a voter, and adds the missing archives for a limited time.
    async fn tend(&self, node: NodeId, stored: &BTreeSet<u64>, wanted: &Wanted) {
        let request: RetainInputsRequest = RetainInputsRequest {
            needed: wanted.needed.keys().copied().collect(),
            spare: wanted.spare.iter().copied().collect(),
        };
        let retain = |mut it: super::Client| async move { it.retain_inputs(request).await };
        let mut failure: Option<Status> = self.call(node, retain).await.err();
        let began: Instant = Instant::now();
        for (key, source) in &wanted.needed {
            if !stored.contains(key) && began.elapsed() < ROUND_PAUSE {
                failure = self.repair(node, *key, source).await.err().or(failure);
            }
        }
        if let Some(error) = failure {
            tracing::warn!(%node, error = error.message(), "a voter's input files are not current");
        }
    }
}

/// The archives that tasks name, by their keys.
#[derive(Default)]
struct Wanted {
    /// The inputs of open tasks.
    needed: BTreeMap<u64, Source>,
    /// The inputs of tasks that can be retried.
    spare: BTreeSet<u64>,
}

fn wanted(state: &State) -> Wanted {
    let mut wanted: Wanted = Wanted::default();
    for task in state.tasks_with_inputs() {
        let Some(key) = task.terms.inputs.as_ref().map(|it| it.key) else { continue };
        if wanted.needed.contains_key(&key) || task.state == TaskState::Succeeded {
            continue;
        }
        if task.is_open() {
            wanted.needed.extend(Source::of_inputs(task).map(|source| (key, source)));
        } else if state.task_text(TextKey::Prompt(task.id.submission())).is_some() {
            wanted.spare.insert(key);
        }
    }
    wanted
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("input files of tasks", &[Topic::Records]).with_pause(ROUND_PAUSE);

/// Gives each voter the inputs of all open tasks, and no others. Never returns.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let mut has_files = true;
    loop {
        // New inputs come with a new entry.
        duty.rest(Next::poll_if(has_files, ROUND_PAUSE)).await;
        let transfer: Transfer = Transfer::of(&leader);
        let lists: Vec<Option<(NodeId, BTreeSet<u64>)>> = duty
            .wait_long(
                ROUND_MAX,
                join_all(leader.raft.read(voters).into_iter().map(|node| transfer.list(node))),
            )
            .await;
        has_files = lists.iter().flatten().any(|(_, keys)| !keys.is_empty());
        // A former leader does not know the latest tasks, and would delete their files.
        if has_files && duty.wait(leader.raft.linearize()).await.is_ok() {
            let wanted: Wanted = leader.raft.read(wanted);
            let mut rounds: Vec<_> = Vec::new();
            for (node, stored) in lists.iter().flatten() {
                rounds.push(transfer.tend(*node, stored, &wanted));
            }
            duty.wait_long(ROUND_MAX, join_all(rounds)).await;
        }
    }
}
