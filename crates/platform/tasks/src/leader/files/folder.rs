//! Fills the folder of an attempt with the task's inputs and the results of earlier tasks.

use std::time::Duration;

use fleet_control::leader::{Leader, RETRY};
use fleet_core::model::{Attempt, AttemptEnd, Task};
use fleet_home::task_archive::REPLY;
use fleet_proto::{host::FillFolderRequest, v1::TaskFile};
use fleet_types::NodeId;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{Client, Source, Transfer};

/// Time for which a step waits for a node. The cluster replaces a lost node meanwhile.
const PATIENCE: Duration = Duration::from_secs(120);

/// The end of an attempt whose folder cannot be filled, with the cause.
type Unfilled = (AttemptEnd, Status);

/// A part of a folder's content.
pub(in crate::leader) enum Content {
    /// The submitted files.
    Inputs(Source),
    /// The result of an earlier task, with its directory.
    Result(String, Source),
    /// A result without files that the log has whole, with its directory.
    Text(String, String),
    /// Content that cannot be handed on, with the reason.
    Missing(String),
}

/// The folder of an attempt on the agent's node.
pub(in crate::leader) struct Folder {
    transfer: Transfer,
    node: NodeId,
    /// The request that writes nothing.
    empty: FillFolderRequest,
}

/// Repeats a step while nodes do not answer.
async fn patiently<T, F>(step: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let began: Instant = Instant::now();
    loop {
        match step().await {
            Err(error) if error.code() == Code::Unavailable && began.elapsed() < PATIENCE => {}
            result => return result,
        }
        sleep(RETRY).await;
    }
}

impl Folder {
    pub(in crate::leader) fn of(leader: &Leader, task: &Task, attempt: Attempt) -> Self {
        let empty: FillFolderRequest = FillFolderRequest {
            agent: task.agent.to_string(),
            task: task.id.0,
            revision: attempt.revision.0,
            ..FillFolderRequest::default()
        };
        Self { transfer: Transfer::of(leader), node: attempt.node, empty }
    }

    async fn send(&self, request: FillFolderRequest) -> Result<bool, Status> {
        let send = || {
            let request: FillFolderRequest = request.clone();
            self.transfer
                .call(self.node, |mut it: Client| async move { it.fill_folder(request).await })
        };
        Ok(patiently(send).await?.was_filled)
    }

    /// Returns whether an earlier leader has filled the folder, and so may have sent the prompt.
    /// Waits until the node answers.
    pub(in crate::leader) async fn is_filled(&self) -> bool {
        loop {
            match self.send(self.empty.clone()).await {
                Err(error) if error.code() == Code::Unavailable => {}
                // A node refuses only a folder that is not filled, and `fill` reports the refusal.
                answer => return answer.unwrap_or(false),
            }
        }
    }

    /// Changes the folder. A failure counts against the agent, because another HOME may have room.
    async fn write(&self, request: FillFolderRequest) -> Result<(), Unfilled> {
        self.send(request).await.map(drop).map_err(|error| (AttemptEnd::Failed, error))
    }

    async fn copy(&self, source: &Source, path: impl Fn(&str) -> String) -> Result<(), Unfilled> {
        let missing = |error: Status| (AttemptEnd::FilesMissing, error);
        let files: Vec<TaskFile> =
            patiently(|| self.transfer.read(source, None, 0)).await.map_err(missing)?.files;
        for TaskFile { name, size_bytes, executable, .. } in files {
            let mut offset: u64 = 0;
            loop {
                let data: Vec<u8> = patiently(|| self.transfer.read(source, Some(&name), offset))
                    .await
                    .map_err(missing)?
                    .data;
                let bytes: u64 = data.len() as u64;
                let path: String = path(&name);
                let empty: FillFolderRequest = self.empty.clone();
                self.write(FillFolderRequest { path, offset, data, executable, ..empty }).await?;
                offset += bytes;
                if offset >= size_bytes || bytes == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Writes all content, and marks the folder as filled.
    pub(in crate::leader) async fn fill(&self, content: Vec<Content>) -> Result<(), Unfilled> {
        for part in content {
            match part {
                Content::Inputs(source) => self.copy(&source, |name| format!("in/{name}")).await?,
                Content::Result(directory, source) => {
                    let path = |name: &str| match name {
                        REPLY => format!("{directory}/result"),
                        _ => format!("{directory}/out/{name}"),
                    };
                    self.copy(&source, path).await?;
                }
                Content::Text(directory, text) => {
                    let path: String = format!("{directory}/result");
                    let data: Vec<u8> = text.into_bytes();
                    self.write(FillFolderRequest { path, data, ..self.empty.clone() }).await?;
                }
                Content::Missing(why) => {
                    return Err((AttemptEnd::FilesMissing, Status::not_found(why)));
                }
            }
        }
        self.write(FillFolderRequest { is_last: true, ..self.empty.clone() }).await
    }
}
