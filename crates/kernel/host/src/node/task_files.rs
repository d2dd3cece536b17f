//! `TaskFileService`, and the folder of an attempt from its creation to the stored result.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    str::FromStr,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime},
};

use fleet_client::private_file;
use fleet_home::{
    Homes,
    task_archive::{Archive, Cipher, REPLY},
    task_folder::{DIRECTORY, Output, TaskFolders, result_name},
    task_inputs::TaskInputs,
};
use fleet_proto::{
    host::{
        CommitUploadRequest, CommitUploadResponse, FillFolderRequest, FillFolderResponse,
        ListInputsRequest, ListInputsResponse, ReadArchiveRequest, ReadArchiveResponse,
        RetainInputsRequest, RetainInputsResponse, RunAttemptRequest, RunAttemptResponse,
        WriteUploadRequest, WriteUploadResponse, run_attempt_response::End,
        task_file_service_server::TaskFileService,
    },
    storage::TaskArchive,
};
use fleet_runtime::{
    clock, held_back,
    shares::{Queue, Turn, in_turn},
};
use fleet_types::{AgentId, FleetName, TaskId, limits::TASK_TEXT_BYTES_MAX};
use tokio::time::sleep;
use tonic::{Code, Status};

/// Directory below the data directory that says for each agent how far its folder is filled. A new
/// leader relies on these marks, so they lie where the agent cannot change them.
pub(crate) const MARKS: &str = "task-folders";
/// Pause between two sweeps.
const SWEEP_PAUSE: Duration = Duration::from_secs(600);
/// Most threads of the daemon's pool that work on the files of fleets, and most for one fleet. The
/// threads of `on_thread` would not do, because the paused clock of tests does not wait for them.
const THREADS_MAX: usize = 16;
const FLEET_THREADS_MAX: usize = 8;

/// The latest attempt of an agent.
#[derive(Default)]
struct Latest {
    revision: u64,
    folder: String,
}

/// The blocking part of [`TaskFiles`].
struct Disk {
    inputs: TaskInputs,
    homes: Homes,
    marks: PathBuf,
    /// The inner lock orders the changes of an agent's folders.
    latest: Mutex<BTreeMap<AgentId, Arc<Mutex<Latest>>>>,
    threads: Queue,
}

/// The files of tasks on this node.
#[derive(Clone)]
pub struct TaskFiles(Arc<Disk>);

/// The folder of one attempt.
#[derive(Clone)]
pub struct TaskFolder {
    files: TaskFiles,
    agent: AgentId,
    task: TaskId,
    revision: u64,
    keep_seconds: u64,
    result_key: Vec<u8>,
    /// True if the folder's content can only stem from an earlier attempt.
    is_stale: bool,
    has_session: bool,
    note: String,
}

fn parse<T: FromStr>(name: &str) -> io::Result<T> {
    name.parse().map_err(|_| io::Error::other(format!("{name:?} is no valid name")))
}

/// Returns whether an error stems from the disk, and not from the files that an agent hands in.
fn is_disk_fault(error: &io::Error) -> bool {
    !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound)
}

/// Returns the end of an attempt without an archive, with its text cut to the limit.
pub fn ended(end: End, mut text: String) -> RunAttemptResponse {
    let is_cut: bool = text.len() > TASK_TEXT_BYTES_MAX;
    text.truncate(text.floor_char_boundary(TASK_TEXT_BYTES_MAX));
    text.shrink_to_fit();
    RunAttemptResponse { end: end.into(), text, is_cut, ..RunAttemptResponse::default() }
}

impl Disk {
    fn latest(&self, agent: &AgentId) -> Arc<Mutex<Latest>> {
        self.latest.lock().expect("no holder panics").entry(agent.clone()).or_default().clone()
    }

    /// Changes the folder of an attempt, unless the agent has begun a later attempt.
    fn change<T>(
        &self,
        (agent, task, revision): (&AgentId, TaskId, u64),
        change: impl FnOnce(&TaskFolders, &str) -> io::Result<T>,
    ) -> io::Result<T> {
        let latest: Arc<Mutex<Latest>> = self.latest(agent);
        let mut latest: MutexGuard<'_, Latest> = latest.lock().expect("no holder panics");
        if latest.revision > revision {
            return Err(io::Error::other("the agent has begun a later attempt"));
        }
        *latest = Latest { revision, folder: task.to_string() };
        change(&TaskFolders::open(self.homes.of(agent).home())?, &latest.folder)
    }

    fn fill(&self, request: &FillFolderRequest) -> io::Result<FillFolderResponse> {
        let agent: AgentId = parse(&request.agent)?;
        self.change((&agent, TaskId(request.task), request.revision), |folders, folder| {
            let path: PathBuf = self.marks.join(agent.to_string());
            let mark = |text: &str| -> io::Result<()> {
                fs::create_dir_all(self.marks.join(agent.fleet.as_str()))?;
                private_file::write_unsynced(&path, text.as_bytes())
            };
            let begun: String = format!("{folder}-{}", request.revision);
            let filled: String = format!("{begun} filled");
            match fs::read(&path) {
                Ok(known) if known == filled.as_bytes() => {
                    return Ok(FillFolderResponse { was_filled: true });
                }
                Ok(known) if known == begun.as_bytes() => {}
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {
                    folders.remove(folder)?;
                    folders.prepare(folder)?;
                    mark(&begun)?;
                }
            }
            if !request.path.is_empty() {
                folders.write(folder, &request.path, request.offset, &request.data)?;
            }
            if request.executable {
                folders.make_executable(folder, &request.path)?;
            }
            if request.is_last {
                mark(&filled)?;
            }
            Ok(FillFolderResponse { was_filled: false })
        })
    }

    fn read(&self, request: &ReadArchiveRequest) -> io::Result<ReadArchiveResponse> {
        let expected: TaskArchive = request.archive.clone().unwrap_or_default();
        let wanted: Option<&str> = request.file.as_deref();
        let read = |archive: Archive| -> io::Result<ReadArchiveResponse> {
            let archive: Archive = archive.verified(&expected)?;
            Ok(ReadArchiveResponse {
                files: archive
                    .files()
                    .filter(|it| wanted.is_none_or(|name| name == it.name))
                    .collect(),
                data: wanted.map_or(Ok(Vec::new()), |name| archive.read(name, request.offset))?,
            })
        };
        if request.agent.is_empty() {
            return read(self.inputs.open(&parse(&request.fleet)?, expected.key)?);
        }
        let agent: AgentId =
            AgentId { fleet: parse(&request.fleet)?, agent: parse(&request.agent)? };
        let name: String = result_name(TaskId(request.task), expected.key, request.keep_seconds);
        if request.is_needed {
            let keep: Duration = Duration::from_secs(request.keep_seconds);
            TaskFolders::open(self.homes.of(&agent).home())?.hold(
                &name,
                keep,
                SystemTime::now(),
            )?;
        }
        let cipher: Cipher = Cipher::new(&request.result_key);
        let mut failure: io::Error = ErrorKind::NotFound.into();
        // The digests make a lock needless, although a round may be changing the copy.
        for state in ["home", "copy"].map(|state| self.homes.of(&agent).state_path(state)) {
            match TaskFolders::open(&state).and_then(|it| read(it.result(&name, &cipher)?)) {
                Ok(response) => return Ok(response),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn sweep(&self) -> io::Result<()> {
        let Some(now) = clock::expiry_time() else { return Ok(()) };
        for agent in self.homes.all() {
            let Ok(folders) = TaskFolders::open(self.homes.of(&agent).home()) else { continue };
            let latest: Arc<Mutex<Latest>> = self.latest(&agent);
            if let Ok(latest) = latest.try_lock()
                && let Err(error) = folders.sweep(now, &latest.folder)
            {
                tracing::warn!(%agent, %error, "old results of tasks are not deleted");
            }
        }
        let has_home = |agent: &AgentId| self.homes.of(agent).home().exists();
        self.latest.lock().expect("no holder panics").retain(|agent, _| has_home(agent));
        self.inputs.sweep(now)
    }
}

impl TaskFiles {
    /// Opens the files below a data directory and the directory of all HOMEs, and sweeps both.
    pub fn open(data_dir: &Path, homes: &Path) -> Self {
        let files: Self = Self(Arc::new(Disk {
            inputs: TaskInputs::new(data_dir),
            homes: Homes::new(homes),
            marks: data_dir.join(MARKS),
            latest: Mutex::default(),
            threads: Queue::new(THREADS_MAX, FLEET_THREADS_MAX),
        }));
        let swept: Self = files.clone();
        fleet_runtime::spawn(async move {
            loop {
                // The pause comes first, so that the leader names the running attempts meanwhile.
                sleep(SWEEP_PAUSE).await;
                if let Err(error) = swept.on_disk(None, Disk::sweep).await {
                    tracing::warn!(%error, "old input files of tasks are not deleted");
                }
            }
        });
        files
    }

    /// Returns the path of an agent's HOME.
    pub fn home(&self, agent: &AgentId) -> PathBuf {
        self.0.homes.of(agent).home().to_owned()
    }

    /// Returns the folder of an attempt, which need not exist yet.
    pub fn folder(&self, agent: &AgentId, request: &RunAttemptRequest) -> TaskFolder {
        let mut folder: TaskFolder = TaskFolder {
            files: self.clone(),
            agent: agent.clone(),
            task: TaskId(request.task),
            revision: request.revision,
            keep_seconds: request.keep_seconds,
            result_key: request.result_key.clone(),
            is_stale: request.is_first_call && !request.is_filled,
            has_session: !request.session.is_empty(),
            note: String::new(),
        };
        let is_named: bool = request.text.contains("FLEET_TASK_DIR");
        if request.has_inputs || is_named {
            let name: &str = if is_named { "$FLEET_TASK_DIR" } else { "The folder of this task" };
            let path: String = folder.path();
            let inputs: Option<String> =
                request.has_inputs.then(|| format!(" The input files are in {path}/in."));
            folder.note = format!(
                "\n\n{name} is {path}.{} Write the files that \
                 belong to your result into {path}/out.",
                inputs.unwrap_or_default()
            );
        }
        folder
    }

    /// Runs `work` in a turn of its fleet. Work for the whole node has no fleet, and needs no turn.
    async fn on_disk<T: Send + 'static>(
        &self,
        fleet: Option<FleetName>,
        work: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk: Arc<Disk> = self.0.clone();
        let turn: Option<Turn> = match &fleet {
            Some(fleet) => {
                let turn = disk.threads.take(fleet);
                Some(held_back::await_turn(fleet, "threads for the files of tasks", turn).await)
            }
            None => None,
        };
        in_turn(turn, move || work(&disk)).await?
    }

    async fn answer<T: Send + 'static>(
        &self,
        fleet: Option<FleetName>,
        work: impl FnOnce(&Disk) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        self.on_disk(fleet, work).await.map_err(|error| {
            let code: Code = match error.kind() {
                ErrorKind::NotFound => Code::NotFound,
                ErrorKind::InvalidData => Code::DataLoss,
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Code::ResourceExhausted,
                _ => Code::Unavailable,
            };
            Status::new(code, error.to_string())
        })
    }
}

impl TaskFolder {
    /// Returns the absolute path of the folder.
    pub fn path(&self) -> String {
        format!("{}/{DIRECTORY}/{}", self.files.home(&self.agent).display(), self.task)
    }

    /// Returns the words that tell a model of the folder; none for a task that needs no files.
    pub fn note(&self) -> &str {
        &self.note
    }

    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Self, &TaskFolders, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let own: Self = self.clone();
        let work = move |disk: &Disk| {
            disk.change((&own.agent, own.task, own.revision), |all, name| change(&own, all, name))
        };
        self.files.on_disk(Some(self.agent.fleet.clone()), work).await
    }

    /// Creates the folder, without the files of earlier attempts.
    ///
    /// # Errors
    /// Returns the reason for the failure of the attempt.
    pub async fn open(&self) -> Result<(), String> {
        let opened: io::Result<()> = self
            .change(|own, folders, name| {
                if own.is_stale {
                    folders.remove(name)?;
                }
                folders.prepare(name)
            })
            .await;
        opened.map_err(|error| format!("the task's folder cannot be created: {error}"))
    }

    /// Writes a file into the folder.
    ///
    /// # Errors
    /// Returns the reason for the failure of the attempt.
    pub async fn write(&self, file: &'static str, text: String) -> Result<(), String> {
        let written = self.change(move |_, all, name| all.write(name, file, 0, text.as_bytes()));
        written.await.map_err(|error| format!("the task's folder does not take {file}: {error}"))
    }

    fn store(
        &self,
        folders: &TaskFolders,
        folder: &str,
        text: String,
    ) -> io::Result<RunAttemptResponse> {
        let name: String = result_name(self.task, self.revision, self.keep_seconds);
        let cipher: Cipher = Cipher::new(&self.result_key);
        // A restarted daemon may have stored the result and deleted the folder before.
        let archive: Archive = if let Ok(stored) = folders.result(&name, &cipher) {
            stored
        } else {
            let outputs: Vec<Output> = folders.outputs(folder)?;
            let mut stored: io::Result<Archive> =
                folders.store_result(&name, &cipher, &text, &outputs);
            if stored.as_ref().is_err_and(is_disk_fault) && !self.has_session {
                // These parts would go after the reply anyway, and their room may suffice.
                stored = ["in", "after", "work"]
                    .iter()
                    .try_for_each(|part| folders.remove(&format!("{folder}/{part}")))
                    .and_then(|()| folders.store_result(&name, &cipher, &text, &outputs));
            }
            match stored {
                Err(error) if outputs.is_empty() && text.len() <= TASK_TEXT_BYTES_MAX => {
                    tracing::warn!(agent = %self.agent, %error, "only the log keeps a result");
                    return Ok(ended(End::Replied, text));
                }
                // A further attempt would repeat finished work, and would meet the same disk.
                Err(error) if is_disk_fault(&error) => {
                    tracing::warn!(agent = %self.agent, folder, %error, "a result is not stored");
                    return Ok(RunAttemptResponse { is_cut: true, ..ended(End::Replied, text) });
                }
                stored => stored?,
            }
        };
        // If this node's calendar is behind, its correction would shorten the result's term.
        if let Some(now) = clock::file_time().filter(|it| *it > SystemTime::now()) {
            let _ = folders.hold(&name, Duration::ZERO, now);
        }
        let start: Vec<u8> = archive.read(REPLY, 0)?;
        let archive: TaskArchive = archive.describe(self.revision);
        let mut answer: RunAttemptResponse =
            ended(End::Replied, String::from_utf8_lossy(&start).into_owned());
        answer.is_cut =
            answer.text.len() as u64 != archive.result_bytes || answer.text.as_bytes() != start;
        answer.archive = Some(archive);
        Ok(answer)
    }

    /// Stores a reply with its files, deletes the folder, and returns the answer for the leader.
    ///
    /// The attempt fails if its files break a rule. A result that the disk refuses counts as cut.
    pub async fn finish(&self, end: End, text: String) -> RunAttemptResponse {
        let answer: RunAttemptResponse = if end == End::Replied {
            self.change(|own, folders, name| own.store(folders, name, text)).await.unwrap_or_else(
                |error| ended(End::Failed, format!("the result cannot be stored: {error}")),
            )
        } else {
            ended(end, text)
        };
        // A restarted daemon gets the reply again, and must not take missing files for no files.
        let is_unstored: bool = end == End::Replied && answer.archive.is_none();
        if !self.has_session && !is_unstored {
            // The sweep deletes a folder that remains.
            let _ = self.change(|_, folders, name| folders.remove(name)).await;
        }
        answer
    }
}

#[fleet_proto::service]
impl TaskFileService for TaskFiles {
    async fn write_upload(
        &self,
        request: WriteUploadRequest,
    ) -> Result<WriteUploadResponse, Status> {
        let WriteUploadRequest { fleet, upload, offset, data } = request;
        self.answer(fleet.parse().ok(), move |disk| {
            disk.inputs.write(&parse(&fleet)?, upload, offset, &data)?;
            Ok(WriteUploadResponse {})
        })
        .await
    }

    async fn commit_upload(
        &self,
        request: CommitUploadRequest,
    ) -> Result<CommitUploadResponse, Status> {
        let CommitUploadRequest { fleet, upload, key, files } = request;
        self.answer(fleet.parse().ok(), move |disk| {
            let archive: Archive = disk.inputs.commit(&parse(&fleet)?, upload, key, &files)?;
            Ok(CommitUploadResponse { archive: Some(archive.describe(key)) })
        })
        .await
    }

    async fn list_inputs(&self, _: ListInputsRequest) -> Result<ListInputsResponse, Status> {
        self.answer(None, |disk| Ok(ListInputsResponse { keys: disk.inputs.keys()? })).await
    }

    async fn retain_inputs(
        &self,
        request: RetainInputsRequest,
    ) -> Result<RetainInputsResponse, Status> {
        let RetainInputsRequest { needed, spare } = request;
        let now: SystemTime = SystemTime::now();
        self.answer(None, move |disk| {
            disk.inputs.retain(&needed.into_iter().collect(), &spare.into_iter().collect(), now)?;
            Ok(RetainInputsResponse {})
        })
        .await
    }

    async fn read_archive(
        &self,
        request: ReadArchiveRequest,
    ) -> Result<ReadArchiveResponse, Status> {
        let fleet: Option<FleetName> = request.fleet.parse().ok();
        self.answer(fleet, move |disk| disk.read(&request)).await
    }

    async fn fill_folder(&self, request: FillFolderRequest) -> Result<FillFolderResponse, Status> {
        let agent: Option<AgentId> = request.agent.parse().ok();
        self.answer(agent.map(|it| it.fleet), move |disk| disk.fill(&request)).await
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Timestamp;
    use futures::future::join_all;
    use tokio::{runtime::Builder, time::timeout};

    use super::*;

    #[tokio::test]
    async fn a_calendar_that_is_ahead_deletes_no_result_early() {
        let day = |count: u64| SystemTime::now() - Duration::from_secs(count * 86_400);
        let root = tempfile::tempdir().unwrap();
        let files: TaskFiles = TaskFiles::open(root.path(), &root.path().join("homes"));
        let results: PathBuf = files.home(&"f/a".parse().unwrap()).join(".tasks/results");
        fs::create_dir_all(&results).unwrap();
        let terms_of_a_week: [PathBuf; 2] = [106, 108].map(|age| {
            let path: PathBuf = results.join(format!("{age}.604800"));
            fs::File::create(&path).unwrap().set_modified(day(age)).unwrap();
            path
        });
        // This machine's calendar is 100 days ahead of the cluster's time.
        clock::set_told(Timestamp(clock::now().0 - 100 * 86_400_000));
        files.0.sweep().unwrap();
        assert_eq!(terms_of_a_week.map(|it| it.exists()), [true, false]);
    }

    #[test]
    fn a_fleet_whose_task_files_hang_leaves_threads_for_another_fleet() {
        // A daemon has this number of threads for blocking work.
        let runtime =
            Builder::new_current_thread().max_blocking_threads(32).enable_time().build().unwrap();
        let root = tempfile::tempdir().unwrap();
        let files: TaskFiles =
            runtime.block_on(async { TaskFiles::open(root.path(), &root.path().join("homes")) });
        let [noisy, quiet]: [TaskFolder; 2] = ["noisy/a", "quiet/a"]
            .map(|agent| files.folder(&agent.parse().unwrap(), &RunAttemptRequest::default()));
        let of_noisy: Arc<Mutex<Latest>> = files.0.latest(&noisy.agent);
        let hang: MutexGuard<'_, Latest> = of_noisy.lock().unwrap();
        let has_passed: bool = runtime.block_on(async {
            tokio::select! {
                biased;
                _ = join_all((0..40).map(|_| noisy.open())) => false,
                ended = timeout(Duration::from_secs(30), quiet.open()) => ended.is_ok(),
            }
        });
        drop(hang);
        assert!(has_passed);
    }
}
