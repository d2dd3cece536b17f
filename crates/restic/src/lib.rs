//! Runs the program `restic`, version 0.14 or later.
//!
//! Secrets reach restic through its environment and through files in memory, and never through its
//! arguments or a disk. Calls block, so async callers use [`in_background`]. `location.rs` has the
//! places in which a repository can lie.
#![forbid(unsafe_code)]

mod location;

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Read, Seek, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use fleet_proto::{convert::api::HOMES, host::Repository, v1::BackupCredentials};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{Pid, Signal, kill_process, setpriority_process},
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub use self::location::Location;

/// Pause between two checks whether restic has ended.
const POLL: Duration = Duration::from_millis(20);
/// Time that an interrupted restic gets to remove its lock.
const INTERRUPTED_MAX: Duration = Duration::from_secs(5);
/// Most bytes to read of restic's messages, and most characters to show of one line.
const MESSAGES_BYTES_MAX: u64 = 1 << 20;
const LINE_CHARS_MAX: usize = 300;
/// Adjustment for the kernel's out-of-memory killer, which then ends restic before agents.
const OOM_SCORE: &str = "900";
/// Directories in which to look for programs if the caller has no `PATH`.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// The amount of work of a call, which decides its time limit and its priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// The call reads or writes a few small files.
    Probe,
    /// The call reads the list of snapshots, or the index.
    Lookup,
    /// The call moves the files of HOMEs.
    Transfer,
}

impl Effort {
    fn limit(self) -> Duration {
        Duration::from_secs(match self {
            Self::Probe => 45,
            Self::Lookup => 15 * 60,
            Self::Transfer => 24 * 3_600,
        })
    }

    /// Returns the nice value. Agents have 0, and the daemon has a negative value.
    fn nice(self) -> i32 {
        if self == Self::Transfer { 10 } else { 0 }
    }
}

/// The reason why a call of restic failed.
#[derive(Debug, thiserror::Error)]
pub enum ResticError {
    /// The location or the credentials cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// The machine lacks the program.
    #[error("the program restic is not installed: run `apt-get install restic` there")]
    NotInstalled,
    /// The password does not open the repository.
    #[error("the password is wrong for this repository")]
    WrongPassword,
    /// Restic cannot find or reach a repository at the location.
    #[error("no repository can be opened there; is the folder mounted, or the server up? ({0})")]
    NoRepository(String),
    /// Restic failed in another way.
    #[error("restic failed: {0}")]
    Failed(String),
    /// Restic did not end in time.
    #[error("the target did not answer within {seconds} s ({said})")]
    Late {
        /// The limit.
        seconds: u64,
        /// Restic's messages until then.
        said: String,
    },
    /// Nobody waits for the result any more.
    #[error("the call was cancelled")]
    Cancelled,
    /// A file on this machine cannot be used.
    #[error("a file on the node cannot be used: {0}")]
    Io(#[from] io::Error),
}

/// Runs `act` on a thread of its own. Dropping the returned future cancels the token.
///
/// A thread of the async runtime would keep the daemon from ending while a target hangs.
///
/// # Errors
/// The error of `act`.
pub async fn in_background<T: Send + 'static>(
    act: impl FnOnce(CancellationToken) -> Result<T, ResticError> + Send + 'static,
) -> Result<T, ResticError> {
    let cancelled = CancellationToken::new();
    let _cancel = cancelled.clone().drop_guard();
    let (sender, result) = oneshot::channel();
    thread::Builder::new()
        .name("backup".into())
        .spawn(move || drop(sender.send(act(cancelled))))?;
    result.await.unwrap_or(Err(ResticError::Cancelled))
}

/// Returns a directory for the work on backups, which agents cannot see. It may not exist yet.
pub fn work_directory(name: &str) -> PathBuf {
    Path::new(HOMES).join(".backup").join(name)
}

/// Deletes a directory. Succeeds if there is none.
///
/// # Errors
/// When a file cannot be deleted.
pub fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Creates an empty directory that only its owner can enter, in place of any earlier directory.
///
/// # Errors
/// When the directory cannot be emptied or created.
pub fn fresh_directory(path: &Path) -> io::Result<()> {
    remove_directory(path)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns a private file in memory with this content.
fn in_memory(content: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("restic", MemfdFlags::CLOEXEC)?);
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(content.as_bytes())?;
    Ok(file)
}

/// Returns the path by which another process of this user opens a file in memory.
fn path_of(file: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}

fn read_from_start(file: &mut File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    file.rewind()?;
    file.take(bytes_max).read_to_end(&mut content)?;
    Ok(content)
}

/// Returns the first of restic's messages, which often has the cause, and its last fatal one.
fn summary(messages: &str, credentials: &BackupCredentials) -> String {
    let mut messages = messages.to_owned();
    for secret in [&credentials.password, &credentials.s3_secret_access_key] {
        // Hiding a very short secret would make the message unreadable.
        if secret.len() >= 6 {
            messages = messages.replace(secret, "***");
        }
    }
    // `ssh` draws a frame around its warning about a changed key.
    let lines = messages.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.contains("@@@"));
    let fatal = lines.clone().rfind(|line| line.starts_with("Fatal: "));
    let mut shown: Vec<&str> = lines.take(1).chain(fatal).collect();
    shown.dedup();
    let short =
        |line: &str| line.trim_start_matches("Fatal: ").chars().take(LINE_CHARS_MAX).collect();
    shown.into_iter().map(short).collect::<Vec<String>>().join("; ")
}

/// Ends restic. The first signal lets restic remove its lock.
fn interrupt(mut child: Child) {
    let _ = kill_process(Pid::from_child(&child), Signal::INT);
    let began = Instant::now();
    while began.elapsed() < INTERRUPTED_MAX && matches!(child.try_wait(), Ok(None)) {
        thread::sleep(POLL);
    }
    let _ = child.kill();
    // A process that waits for a lost network file system may never end.
    drop(thread::Builder::new().spawn(move || child.wait()));
}

/// Starts a program with a nice value.
fn spawn(command: &mut Command, nice: i32) -> Result<Child, ResticError> {
    // Each thread has a nice value of its own, which a new process inherits.
    let start = || {
        let _ = setpriority_process(None, nice);
        command.spawn()
    };
    let started = thread::scope(|scope| scope.spawn(start).join().expect("spawning never panics"));
    let child = started.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => ResticError::NotInstalled,
        _ => error.into(),
    })?;
    // This fails if restic has ended already.
    let _ = fs::write(format!("/proc/{}/oom_score_adj", child.id()), OOM_SCORE);
    Ok(child)
}

/// The program restic, set up for one repository.
pub struct Restic {
    text: String,
    location: Location,
    credentials: BackupCredentials,
    /// The private key and the known hosts for `ssh`.
    ssh_files: [File; 2],
    cancelled: CancellationToken,
}

impl Restic {
    /// Prepares calls that end early once `cancelled` is cancelled.
    ///
    /// # Errors
    /// When the location is not valid, or needs credentials that are missing.
    pub fn new(repository: Repository, cancelled: CancellationToken) -> Result<Self, ResticError> {
        let location: Location = repository.location.parse().map_err(ResticError::Invalid)?;
        let credentials = repository.credentials.unwrap_or_default();
        if let Some((_, way_out)) = location.lacks(&credentials) {
            return Err(ResticError::Invalid(way_out.into()));
        }
        // `ssh` refuses a key without a line break at its end.
        let file = |text: &str| in_memory(&format!("{}\n", text.trim()));
        let ssh_files = [file(&credentials.ssh_private_key)?, file(&credentials.ssh_known_hosts)?];
        Ok(Self { text: repository.location, location, credentials, ssh_files, cancelled })
    }

    /// Returns the path of a repository that is a folder.
    pub fn folder(&self) -> Option<&Path> {
        (self.location == Location::Folder).then(|| Path::new(&self.text))
    }

    /// Returns whether nobody waits for results any more.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.is_cancelled()
    }

    fn command(&self) -> Command {
        let mut command = Command::new("restic");
        let cores = thread::available_parallelism().map_or(1, usize::from);
        command.env_clear().stdin(Stdio::null());
        command.env("PATH", std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into()));
        command.env("GOMAXPROCS", cores.div_ceil(4).to_string());
        command.env("RESTIC_CACHE_DIR", work_directory("cache"));
        command.env("RESTIC_REPOSITORY", &self.text);
        command.env("RESTIC_PASSWORD", &self.credentials.password);
        match &self.location {
            Location::Folder => {}
            Location::S3 => {
                command.env("AWS_ACCESS_KEY_ID", &self.credentials.s3_access_key_id);
                command.env("AWS_SECRET_ACCESS_KEY", &self.credentials.s3_secret_access_key);
                command.env("AWS_DEFAULT_REGION", &self.credentials.s3_region);
            }
            Location::Sftp { user, host, port } => {
                let [key, known_hosts] = self.ssh_files.each_ref().map(path_of);
                command.arg("--option").arg(format!(
                    "sftp.command=ssh -F /dev/null -i {key} -o IdentitiesOnly=yes -o BatchMode=yes \
                     -o UserKnownHostsFile={known_hosts} -o StrictHostKeyChecking=yes \
                     -o UpdateHostKeys=no -o ConnectTimeout=20 -o ServerAliveInterval=30 \
                     -p {port} -l {user} {host} -s sftp"
                ));
            }
        }
        command
    }

    /// Waits for restic. Returns none after it has ended a restic that took too long.
    fn wait(&self, mut child: Child, limit: Duration) -> io::Result<Option<ExitStatus>> {
        let began = Instant::now();
        while began.elapsed() < limit && !self.is_cancelled() {
            if let Some(status) = child.try_wait()? {
                return Ok(Some(status));
            }
            thread::sleep(POLL);
        }
        interrupt(child);
        Ok(None)
    }

    /// Runs restic in a directory, and returns its standard output.
    fn run_in<S: AsRef<OsStr>>(
        &self,
        directory: &Path,
        effort: Effort,
        arguments: impl IntoIterator<Item = S>,
    ) -> Result<Vec<u8>, ResticError> {
        DirBuilder::new().recursive(true).mode(0o700).create(work_directory("cache"))?;
        let (mut output, mut messages) = (in_memory("")?, in_memory("")?);
        let mut command = self.command();
        command.args(arguments).current_dir(directory);
        command.stdout(output.try_clone()?).stderr(messages.try_clone()?);
        let status = self.wait(spawn(&mut command, effort.nice())?, effort.limit())?;
        let messages = read_from_start(&mut messages, MESSAGES_BYTES_MAX)?;
        let messages = String::from_utf8_lossy(&messages);
        let said = summary(&messages, &self.credentials);
        match status {
            Some(status) if status.success() => Ok(read_from_start(&mut output, u64::MAX)?),
            None if self.is_cancelled() => Err(ResticError::Cancelled),
            None => Err(ResticError::Late { seconds: effort.limit().as_secs(), said }),
            Some(_) if messages.contains("wrong password") => Err(ResticError::WrongPassword),
            Some(_) if messages.contains("Is there a repository") => {
                Err(ResticError::NoRepository(said))
            }
            Some(status) if said.is_empty() => Err(ResticError::Failed(status.to_string())),
            Some(_) => Err(ResticError::Failed(said)),
        }
    }

    /// Runs restic, and returns its standard output.
    ///
    /// # Errors
    /// When restic fails or takes too long.
    pub fn run(&self, effort: Effort, arguments: &[&str]) -> Result<Vec<u8>, ResticError> {
        self.run_in(Path::new("/"), effort, arguments)
    }

    /// Returns the id of the repository.
    ///
    /// # Errors
    /// When the repository cannot be opened.
    pub fn id(&self) -> Result<String, ResticError> {
        let config = self.run(Effort::Probe, &["cat", "config", "--no-lock"])?;
        text_field(&config, "id")
    }

    /// Stores a directory as a snapshot, at whose top the directory's last name stands. Returns the
    /// beginning of the snapshot's id.
    ///
    /// Restic takes a file for unchanged if its inode, size and time of modification are those of
    /// the previous snapshot, unless the call `reads_all`. The time of the last change of the inode
    /// does not count, because each new hard link sets that time.
    ///
    /// # Errors
    /// When restic has not stored every file.
    pub fn store(
        &self,
        directory: &Path,
        host: &str,
        tags: &[String],
        reads_all: bool,
    ) -> Result<String, ResticError> {
        let parent = directory.parent().unwrap_or(directory);
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        let mut arguments = vec!["backup", "--json", "--quiet", "--ignore-ctime", "--host", host];
        arguments.extend(tags.iter().flat_map(|tag| ["--tag", tag.as_str()]));
        arguments.extend(reads_all.then_some("--force"));
        arguments.push(&name);
        let output = self.run_in(parent, Effort::Transfer, arguments)?;
        let summary = output.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
        text_field(summary.unwrap_or_default(), "snapshot_id")
    }

    /// Writes the files of a snapshot into a directory: those below `paths`, or all if there are
    /// no paths. Takes no lock, so that a full or locked repository can be read.
    ///
    /// # Errors
    /// When restic has not restored every file.
    pub fn restore(&self, snapshot: &str, paths: &[String], to: &Path) -> Result<(), ResticError> {
        let mut arguments = vec!["restore", snapshot, "--no-lock", "--quiet", "--target", "."];
        arguments.extend(paths.iter().flat_map(|path| ["--include", path.as_str()]));
        self.run_in(to, Effort::Transfer, arguments).map(drop)
    }
}

/// Returns a field of a JSON object that restic has printed.
fn text_field(json: &[u8], field: &str) -> Result<String, ResticError> {
    let object: serde_json::Value = serde_json::from_slice(json).unwrap_or_default();
    let text = object[field].as_str().filter(|text| !text.is_empty());
    let unknown = || ResticError::Failed(format!("it printed no {field}; install 0.14 or later"));
    text.map(str::to_owned).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_the_cause_and_the_verdict_but_no_secret() {
        let credentials = BackupCredentials { password: "hunter22".into(), ..Default::default() };
        let messages =
            "subprocess ssh: Permission denied\nretrying\nFatal: hunter22 failed\nmore\n";
        assert_eq!(
            summary(messages, &credentials),
            "subprocess ssh: Permission denied; *** failed"
        );
        assert_eq!(summary("Fatal: full\n", &credentials), "full");
    }
}
