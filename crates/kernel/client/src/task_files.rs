//! Sends the input files of a task, and reads whole results, both in constant memory.
//!
//! Each call carries one block and is safe to repeat, so a transfer outlasts the loss of a node.

use std::{collections::BTreeSet, mem, time::Duration};

use fleet_proto::{
    error::invalid_field,
    v1::{
        GetTaskResultRequest, GetTaskResultResponse, ListTaskFilesRequest, SubmitTaskRequest, Task,
        TaskFile, UploadTaskFilesRequest, task::State, task_service_client::TaskServiceClient,
    },
};
use fleet_types::{
    check_file_name,
    limits::{TASK_FILES_BYTES_MAX, TASK_FILES_MAX},
};
use sha2::{Digest, Sha256};
use tonic::Status;

use crate::{Client, Link};

/// Bytes that one call of an upload carries.
const BLOCK_BYTES: usize = 1 << 20;
/// Longest time for one call, which must suffice for a block on a slow line.
const ATTEMPT: Duration = Duration::from_secs(40);

/// Checks the size of all files of a task, in bytes.
///
/// # Errors
/// When the files exceed the limit.
pub fn check_size(bytes: u64) -> Result<(), Status> {
    if bytes <= TASK_FILES_BYTES_MAX {
        return Ok(());
    }
    let why: String = format!(
        "{bytes} bytes exceed the {} MiB that a task may have; let the agent fetch larger data",
        TASK_FILES_BYTES_MAX >> 20
    );
    Err(invalid_field("TASK_FILES_TOO_LARGE", "files", &bytes.to_string(), why))
}

/// Checks the name of a further file of a task, and adds the name to `names`.
///
/// # Errors
/// When the name is not valid or taken, or when there are too many files.
pub fn check_file(name: &str, names: &mut BTreeSet<String>) -> Result<(), Status> {
    let invalid =
        |why: &str| invalid_field("INVALID_NAME", "files", name, format!("{name:?} {why}"));
    check_file_name(name).map_err(invalid)?;
    if names.len() >= TASK_FILES_MAX {
        let why: String = format!("a task may have {TASK_FILES_MAX} files; pack them");
        return Err(invalid_field("LIMIT_REACHED", "files", name, why));
    }
    // The digit follows the slash in the order of bytes.
    let is_folder: bool = names.range(format!("{name}/")..format!("{name}0")).next().is_some();
    let is_in_file: bool = name.match_indices('/').any(|(end, _)| names.contains(&name[..end]));
    if is_folder || is_in_file || !names.insert(name.to_owned()) {
        return Err(invalid("collides with the name of another file; rename either file"));
    }
    Ok(())
}

/// The files for one submission.
pub struct Upload {
    client: Client,
    /// The next call, with the bytes that are not sent yet.
    next: UploadTaskFilesRequest,
    files: Vec<TaskFile>,
    names: BTreeSet<String>,
    /// Digest of the last file so far.
    digest: Sha256,
}

impl Upload {
    /// Begins an upload for the fleet with the resource name `parent`.
    pub fn new(client: &Client, parent: impl AsRef<str>) -> Self {
        Self {
            client: client.with_attempt(ATTEMPT),
            next: UploadTaskFilesRequest {
                parent: parent.as_ref().to_owned(),
                upload_id: crate::request_id(),
                ..UploadTaskFilesRequest::default()
            },
            files: Vec::new(),
            names: BTreeSet::new(),
            digest: Sha256::new(),
        }
    }

    fn end_file(&mut self) {
        if let Some(last) = self.files.last_mut() {
            last.sha256 = const_hex::encode(self.digest.finalize_reset());
        }
    }

    /// Begins the next file.
    ///
    /// # Errors
    /// As [`check_file`].
    pub fn begin_file(&mut self, name: &str) -> Result<(), Status> {
        check_file(name, &mut self.names)?;
        self.end_file();
        self.files.push(TaskFile { name: name.into(), ..TaskFile::default() });
        Ok(())
    }

    /// States whether the agent may execute the file that was begun last.
    pub fn set_executable(&mut self, executable: bool) {
        if let Some(last) = self.files.last_mut() {
            last.executable = executable;
        }
    }

    /// Adds bytes to the file that was begun last.
    ///
    /// # Errors
    /// When the files exceed the limit, or when the cluster refuses the bytes.
    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), Status> {
        check_size(self.next.offset + (self.next.data.len() + data.len()) as u64)?;
        let file: &mut TaskFile =
            self.files.last_mut().ok_or_else(|| Status::internal("no file was begun"))?;
        file.size_bytes += data.len() as u64;
        self.digest.update(data);
        while let Some((part, rest)) = data.split_at_checked(BLOCK_BYTES - self.next.data.len()) {
            self.next.data.extend_from_slice(part);
            self.send().await?;
            data = rest;
        }
        self.next.data.extend_from_slice(data);
        Ok(())
    }

    async fn send(&mut self) -> Result<(), Status> {
        let send = |link: Link| {
            let request: UploadTaskFilesRequest = self.next.clone();
            async move { TaskServiceClient::new(link).upload_task_files(request).await }
        };
        self.client.call(send).await?;
        self.next.offset += self.next.data.len() as u64;
        self.next.data.clear();
        Ok(())
    }

    /// Sends the last bytes, and names the files in a submission. Does nothing without files.
    ///
    /// # Errors
    /// When the cluster refuses the bytes.
    pub async fn attach(mut self, request: &mut SubmitTaskRequest) -> Result<(), Status> {
        if !self.files.is_empty() {
            self.end_file();
            self.send().await?;
            request.files = self.files;
            request.upload_id = self.next.upload_id;
        }
        Ok(())
    }
}

/// The reply of a task, or one file of its result.
pub struct Download {
    client: Client,
    next: GetTaskResultRequest,
    /// None until the first answer.
    size: Option<u64>,
    /// Bytes that came with the task.
    ready: Vec<u8>,
}

impl Download {
    /// Returns the reply of a task, or the agent's words about a task that has not succeeded.
    pub fn result(client: &Client, task: &Task) -> Self {
        let mut download: Self = Self::file(client, &task.name, "");
        let size: u64 = task.result.len() as u64;
        // A task from a list has the size without the text.
        let is_whole: bool = !task.result_cut
            && !task.result_inexact
            && !task.result_gone
            && task.result_size_bytes <= size;
        if !task.texts_hidden && (is_whole || task.state() != State::Succeeded) {
            download.ready = task.result.clone().into_bytes();
            download.next.offset = size;
            download.size = Some(size);
        }
        download
    }

    /// Returns a file of the task with the resource name `task`.
    pub fn file(client: &Client, task: &str, file: &str) -> Self {
        Self {
            client: client.with_attempt(ATTEMPT),
            next: GetTaskResultRequest { name: task.into(), file: file.into(), offset: 0 },
            size: None,
            ready: Vec::new(),
        }
    }

    /// Skips the first `offset` bytes. Call this method before [`Download::next`].
    pub fn skip(&mut self, offset: usize) {
        match self.size {
            Some(_) => drop(self.ready.drain(..offset.min(self.ready.len()))),
            None => self.next.offset = offset as u64,
        }
    }

    /// Returns the size in bytes, which is known after the first call of [`Download::next`].
    pub fn size(&self) -> u64 {
        self.size.unwrap_or(0)
    }

    /// Returns the next block, which the cluster has verified; none after the last block.
    ///
    /// # Errors
    /// When the rest of the bytes is gone, altered or out of reach.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Status> {
        if self.size == Some(self.next.offset) {
            return Ok(Some(mem::take(&mut self.ready)).filter(|it| !it.is_empty()));
        }
        let read = |link: Link| {
            let request: GetTaskResultRequest = self.next.clone();
            async move { TaskServiceClient::new(link).get_task_result(request).await }
        };
        let GetTaskResultResponse { data, size_bytes } = self.client.call(read).await?;
        self.size = Some(size_bytes);
        self.next.offset += data.len() as u64;
        if data.is_empty() && self.next.offset < size_bytes {
            return Err(Status::data_loss("the result ends before its stated size"));
        }
        Ok(Some(data).filter(|it| !it.is_empty()))
    }
}

/// Lists the files of a task's result. No name leads out of a folder that it is joined to.
///
/// # Errors
/// When the result is gone, altered or out of reach.
pub async fn list_files(client: &Client, task: &Task) -> Result<Vec<TaskFile>, Status> {
    if task.result_file_count == 0 && !task.result_cut && !task.result_gone {
        return Ok(Vec::new());
    }
    let list = |link: Link| {
        let request: ListTaskFilesRequest = ListTaskFilesRequest { name: task.name.clone() };
        async move { TaskServiceClient::new(link).list_task_files(request).await }
    };
    let files: Vec<TaskFile> = client.with_attempt(ATTEMPT).call(list).await?.files;
    let mut names: BTreeSet<String> = BTreeSet::new();
    files.iter().try_for_each(|file| check_file(&file.name, &mut names))?;
    Ok(files)
}
