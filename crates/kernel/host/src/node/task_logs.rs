//! Keeps the output of attempts on this node's disk, in two files for each task.
//!
//! `TASK` has the output as the agent wrote it, and `TASK-masked` has it without secrets. The node
//! masks while it writes, because the log outlasts both the agent and the values of its secrets.
//! The output is only for people, so a failure to write it fails no task.
//! The symbolic links `FILE.FLEET` and `FILE.FLEET+AGENT` beside each file let a purge find the
//! output of a fleet or of an agent.

use std::{
    fs::{self, DirBuilder},
    io::{self, SeekFrom},
    os::unix::fs::{DirBuilderExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fleet_home::room::{Admitted, admit};
use fleet_types::{AgentId, TaskId, limits::TASK_TEXTS_KEPT_MS};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt},
    sync::Mutex,
};

/// Name of the directory with the logs, below the data directory.
const DIRECTORY: &str = "task-logs";
/// Most bytes that one attempt writes before its reply, and most bytes of the reply.
const ATTEMPT_BYTES_MAX: usize = 4 << 20;
/// Size of all logs from which on the oldest are deleted, in bytes.
const ALL_BYTES_MAX: u64 = 512 << 20;
/// Most bytes that one read returns.
const READ_BYTES_MAX: u64 = 512 << 10;
/// Bytes by which an output that is only the reply may differ from the reply.
const LINE_END_BYTES: usize = 2;
/// Pause between two cleanups.
const CLEANUP_PAUSE: Duration = Duration::from_secs(60);

/// The logs of all tasks.
pub(crate) struct TaskLogs {
    directory: PathBuf,
}

/// The output of one attempt in one of the two files.
pub(crate) struct TaskLog {
    path: PathBuf,
    agent: AgentId,
    number: u32,
    /// The file once it is open, and the number of bytes that the agent has sent.
    written: Mutex<(Option<File>, usize)>,
}

/// Deletes the logs that are too old or exceed the limit. This blocks.
fn clean(directory: &Path) -> io::Result<()> {
    let logs = fs::read_dir(directory)?.filter_map(|entry| {
        let entry = entry.ok()?;
        let facts = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        Some((facts.modified().ok()?.elapsed().unwrap_or_default(), facts.len(), entry.path()))
    });
    let mut logs: Vec<(Duration, u64, PathBuf)> = logs.collect();
    logs.sort_unstable();
    let mut all_bytes = 0;
    for (age, bytes, path) in logs {
        all_bytes += bytes.next_multiple_of(4_096);
        if all_bytes > ALL_BYTES_MAX || age > Duration::from_millis(TASK_TEXTS_KEPT_MS) {
            fs::remove_file(path)?;
        }
    }
    let paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    paths.filter(|link| !link.exists()).try_for_each(fs::remove_file)
}

/// Returns the ending of the links to an agent's output. No fleet has such a name.
pub(crate) fn ending_of(agent: &AgentId) -> String {
    format!("{}+{}", agent.fleet, agent.agent)
}

/// Deletes the output whose links have an ending: a fleet's name, or [`ending_of`] an agent. This
/// blocks.
pub(crate) fn erase(data_dir: &Path, ending: &str) -> io::Result<()> {
    let directory: PathBuf = data_dir.join(DIRECTORY);
    let entries: fs::ReadDir = match fs::read_dir(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let link: PathBuf = entry?.path();
        let rest: Option<&str> = link.extension().and_then(|it| it.to_str()?.strip_prefix(ending));
        if rest.is_some_and(|it| it.is_empty() || it.starts_with('+')) {
            for path in [link.with_extension(""), link] {
                // The cleanup may have been faster.
                match fs::remove_file(path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
            }
        }
    }
    fs::File::open(directory)?.sync_all()
}

impl TaskLogs {
    /// Opens the logs below a data directory, and keeps them within their limits.
    pub(crate) fn open(data_dir: &Path) -> Arc<Self> {
        let directory = data_dir.join(DIRECTORY);
        let cleaned = directory.clone();
        fleet_runtime::spawn(async move {
            loop {
                let directory = cleaned.clone();
                // The directory is missing until the first task.
                let _ = tokio::task::spawn_blocking(move || clean(&directory)).await;
                tokio::time::sleep(CLEANUP_PAUSE).await;
            }
        });
        Arc::new(Self { directory })
    }

    fn path(&self, task: TaskId, is_masked: bool) -> PathBuf {
        self.directory.join(if is_masked { format!("{task}-masked") } else { task.to_string() })
    }

    /// Returns the log for the attempt with this number.
    pub(crate) fn of(
        &self,
        agent: &AgentId,
        task: TaskId,
        number: u32,
        is_masked: bool,
    ) -> TaskLog {
        TaskLog {
            path: self.path(task, is_masked),
            agent: agent.clone(),
            number,
            written: Mutex::default(),
        }
    }

    /// Returns whether a task has output only as the agent wrote it, as under release 0.7.0.
    pub(crate) fn lacks_masked(&self, task: TaskId) -> bool {
        self.path(task, false).exists() && !self.path(task, true).exists()
    }

    /// Returns the bytes of a task's log from `offset` on; none for a task without a log.
    pub(crate) async fn read(
        &self,
        task: TaskId,
        offset: u64,
        is_masked: bool,
    ) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        let mut file = match File::open(self.path(task, is_masked)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(data),
            opened => opened?,
        };
        if offset < file.metadata().await?.len() {
            file.seek(SeekFrom::Start(offset)).await?;
            file.take(READ_BYTES_MAX).read_to_end(&mut data).await?;
        }
        Ok(data)
    }
}

impl TaskLog {
    async fn write(&self, file: &mut Option<File>, text: &str) -> io::Result<()> {
        let _room: Admitted = admit(&self.path, text.len() as u64)?;
        let file = match file {
            Some(file) => file,
            None => {
                let directory = self.path.parent().unwrap_or(&self.path);
                DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
                let mut options = File::options();
                let mut opened =
                    options.append(true).create(true).mode(0o600).open(&self.path).await?;
                for ending in [self.agent.fleet.to_string(), ending_of(&self.agent)] {
                    let link: PathBuf = self.path.with_extension(ending);
                    if !link.is_symlink() {
                        symlink(self.path.file_name().unwrap_or_default(), link)?;
                    }
                }
                if self.number > 1 {
                    let heading = format!("\n--- attempt {} ---\n", self.number);
                    opened.write_all(heading.as_bytes()).await?;
                }
                file.insert(opened)
            }
        };
        file.write_all(text.as_bytes()).await?;
        file.flush().await
    }

    /// Returns whether the attempt has written all that it may.
    pub(crate) async fn is_full(&self) -> bool {
        self.written.lock().await.1 > ATTEMPT_BYTES_MAX
    }

    /// Adds a part of the output.
    pub(crate) async fn add(&self, mut part: String) {
        let (file, bytes) = &mut *self.written.lock().await;
        let Some(room) = ATTEMPT_BYTES_MAX.checked_sub(*bytes) else { return };
        *bytes += part.len();
        if part.len() > room {
            part.truncate(part.floor_char_boundary(room));
            part.push_str("\n--- further output is left out ---\n");
        }
        let _ = self.write(file, &part).await;
    }

    /// Adds the agent's last words, unless the output has them and `is_needed` is false.
    pub(crate) async fn finish(&self, words: &str, is_needed: bool) {
        let (file, bytes) = &mut *self.written.lock().await;
        let words = &words[..words.floor_char_boundary(ATTEMPT_BYTES_MAX)];
        if *bytes == 0 {
            let _ = self.write(file, words).await;
        } else if is_needed && bytes.abs_diff(words.len()) > LINE_END_BYTES {
            let _ = self.write(file, &format!("\n--- answer ---\n{words}")).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_finds_the_output_by_the_links_of_release_0_8() {
        let data = tempfile::tempdir().unwrap();
        let directory: PathBuf = data.path().join("task-logs");
        fs::create_dir(&directory).unwrap();
        let stored = [("7", "7.f+a"), ("7-masked", "7-masked.f+a"), ("8", "8.f+b"), ("9", "9.f")];
        for (output, link) in stored {
            fs::write(directory.join(output), "output").unwrap();
            symlink(output, directory.join(link)).unwrap();
        }
        let left = || stored.map(|(output, _)| directory.join(output).exists());
        erase(data.path(), &ending_of(&"f/a".parse().unwrap())).unwrap();
        assert_eq!(left(), [false, false, true, true]);
        erase(data.path(), "f").unwrap();
        assert_eq!(left(), [false; 4]);
    }
}
