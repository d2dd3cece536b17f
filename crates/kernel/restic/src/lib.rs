//! Runs the program `restic`, version 0.14 or later.
//!
//! Secrets reach restic through its environment and through files in memory, and never through its
//! arguments or a disk. Calls block, so async callers use [`in_background`]. `location.rs` has the
//! places in which a repository can lie. `checking.rs`, `cleaning.rs` and `locks.rs` have the
//! leader's upkeep of a repository.
#![forbid(unsafe_code)]

mod checking;
mod cleaning;
mod location;
mod locks;
mod messages;
mod objects;
mod s3;
mod trial;

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Read, Seek, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::Once,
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

pub use self::{
    checking::{Findings, Reading},
    location::{Location, check_ca},
    locks::QUORUM_LOST_MAX,
    messages::{means_full, means_locked},
};

/// Pause between two checks whether restic has ended.
const POLL: Duration = Duration::from_millis(20);
/// Time that an interrupted restic gets to remove its lock.
const INTERRUPTED_MAX: Duration = Duration::from_secs(5);
/// Pause between two readings of the messages of a restic that runs.
const LISTEN_PAUSE: Duration = Duration::from_millis(500);
/// Room on the node below which restic works without its cache, in bytes.
const CACHE_ROOM_MIN: u64 = 256 << 20;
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
    /// The call checks or changes the structure of the repository, while a backup waits.
    Upkeep,
    /// The call moves the files of HOMEs.
    Transfer,
}

impl Effort {
    fn limit(self) -> Duration {
        Duration::from_secs(match self {
            Self::Probe => 45,
            Self::Lookup => 15 * 60,
            Self::Upkeep | Self::Transfer => 24 * 3_600,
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
    /// Restic does not accept the certificate of the server.
    #[error(
        "the server's certificate is refused ({0}): the certificate must be valid for the host, \
         and --ca FILE must name a private CA or a self-signed certificate"
    )]
    Untrusted(String),
    /// The target refuses writes, and names no other reason than a lack of room.
    #[error("{is_full} ({0})", is_full = messages::IS_FULL)]
    Full(String),
    /// Another process holds a lock.
    #[error(
        "{is_locked}; the lock of a program that has ended goes by itself within 30 minutes ({0})",
        is_locked = messages::IS_LOCKED
    )]
    Locked(String),
    /// An object at the target cannot be used, for this reason.
    #[error("{0} at the target cannot be used: {1}")]
    Object(String, String),
    /// Restic failed on single files or objects.
    #[error("restic failed: {said}")]
    Files {
        /// A summary of the messages.
        said: String,
        /// Restic's messages, which name the files. Never show them, because they hide no secret.
        messages: String,
    },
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

/// Option of [`Restic::read_back`], whose output has the size of a HOME and is discarded.
const AS_ARCHIVE: &str = "--archive=tar";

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

/// Returns a command without the environment of this process.
fn bare_command(program: &str) -> Command {
    let mut command: Command = Command::new(program);
    command.env_clear().stdin(Stdio::null());
    command.env("PATH", std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into()));
    command
}

/// Starts restic with a nice value, so that its locks name `cluster`.
fn spawn(command: &mut Command, nice: i32, cluster: Option<&str>) -> Result<Child, ResticError> {
    // Each thread has a nice value of its own, which a new process inherits.
    let start = || {
        let _ = setpriority_process(None, nice);
        let _ = cluster.map(locks::rename_host);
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
    /// The root certificates for S3.
    ca_file: File,
    /// Directory of restic's cache.
    cache: PathBuf,
    /// Id of the cluster that owns the locks of these calls.
    cluster: Option<String>,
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
        check_ca(&repository.location, &credentials.s3_ca).map_err(ResticError::Invalid)?;
        // `ssh` refuses a key without a line break at its end.
        let file = |text: &str| in_memory(&format!("{}\n", text.trim()));
        let ssh_files = [file(&credentials.ssh_private_key)?, file(&credentials.ssh_known_hosts)?];
        Ok(Self {
            text: repository.location,
            location,
            ca_file: file(&credentials.s3_ca)?,
            credentials,
            ssh_files,
            cache: work_directory("cache"),
            cluster: None,
            cancelled,
        })
    }

    /// Uses another directory for restic's cache.
    pub fn with_cache(self, cache: PathBuf) -> Self {
        Self { cache, ..self }
    }

    /// Marks the locks of all calls as those of a cluster, whose leader may then remove them.
    pub fn for_cluster(self, cluster: &str) -> Self {
        Self { cluster: Some(cluster.into()), ..self }
    }

    /// Returns the path of a repository that is a folder.
    pub fn folder(&self) -> Option<&Path> {
        (self.location == Location::Folder).then(|| Path::new(&self.text))
    }

    /// Returns whether the repository shares a file system with this machine's system or HOMEs.
    pub fn is_on_own_disk(&self) -> bool {
        let device = |path: &Path| fs::metadata(path).ok().map(|about| about.dev());
        let own: [Option<u64>; 2] = [HOMES, "/"].map(|path| device(Path::new(path)));
        self.folder().and_then(device).is_some_and(|it| own.contains(&Some(it)))
    }

    /// Returns whether nobody waits for results any more.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.is_cancelled()
    }

    /// Returns the options of `ssh` and `sftp`, none of which has a space.
    fn ssh_options(&self) -> String {
        let Location::Sftp { user, port, .. } = &self.location else { return String::new() };
        let [key, known_hosts]: [String; 2] = self.ssh_files.each_ref().map(path_of);
        format!(
            "-F /dev/null -i {key} -o IdentitiesOnly=yes -o BatchMode=yes \
             -o UserKnownHostsFile={known_hosts} -o StrictHostKeyChecking=yes -o UpdateHostKeys=no \
             -o ConnectTimeout=20 -o ServerAliveInterval=30 -o Port={port} -o User={user}"
        )
    }

    fn command(&self) -> Command {
        // Restic does not sync its cache, and fails on the empty files that a power cut leaves.
        static FIRST_CALL: Once = Once::new();
        FIRST_CALL.call_once(|| drop(remove_directory(&self.cache)));
        let mut command = bare_command("restic");
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let has_cache: bool = fleet_home::room::available(&self.cache) >= CACHE_ROOM_MIN
            && DirBuilder::new().recursive(true).mode(0o700).create(&self.cache).is_ok();
        command.args((!has_cache).then_some("--no-cache"));
        command.env("GOMAXPROCS", cores.div_ceil(4).to_string());
        command.env("RESTIC_CACHE_DIR", &self.cache);
        command.env("RESTIC_REPOSITORY", &self.text);
        command.env("RESTIC_PASSWORD", &self.credentials.password);
        match &self.location {
            Location::Folder => {}
            Location::S3 => {
                command.env("AWS_ACCESS_KEY_ID", &self.credentials.s3_access_key_id);
                command.env("AWS_SECRET_ACCESS_KEY", &self.credentials.s3_secret_access_key);
                command.env("AWS_DEFAULT_REGION", &self.credentials.s3_region);
                if !self.credentials.s3_ca.is_empty() {
                    command.arg("--cacert").arg(path_of(&self.ca_file));
                }
            }
            Location::Sftp { host, .. } => {
                let options: String = self.ssh_options();
                command.arg("--option").arg(format!("sftp.command=ssh {options} {host} -s sftp"));
            }
        }
        command
    }

    /// Waits for a program. Returns none after it has ended a program that took too long, or whose
    /// work `is_hopeless`.
    fn wait(
        &self,
        mut child: Child,
        limit: Duration,
        is_hopeless: impl Fn() -> bool,
    ) -> io::Result<Option<ExitStatus>> {
        let began = Instant::now();
        let mut listened: Instant = began;
        while began.elapsed() < limit && !self.is_cancelled() {
            if let Some(status) = child.try_wait()? {
                return Ok(Some(status));
            }
            if listened.elapsed() >= LISTEN_PAUSE {
                if is_hopeless() {
                    break;
                }
                listened = Instant::now();
            }
            thread::sleep(POLL);
        }
        interrupt(child);
        Ok(None)
    }

    /// Runs restic in a directory, and returns its standard output.
    fn run_in<'a>(
        &self,
        directory: &Path,
        effort: Effort,
        arguments: impl AsRef<[&'a str]>,
    ) -> Result<Vec<u8>, ResticError> {
        let arguments: &[&str] = arguments.as_ref();
        let name: &str = arguments.first().unwrap_or(&"");
        let mut output: File = in_memory("")?;
        let errors: File = in_memory("")?;
        let mut command = self.command();
        // Version 0.16 needs this variable for `repair packs`, and later versions refuse it.
        if name == "repair" && self.version()?.starts_with("0.16.") {
            command.env("RESTIC_FEATURES", "repair-packs-v1");
        }
        command.args(arguments).current_dir(directory);
        command.stdout(output.try_clone()?).stderr(errors.try_clone()?);
        if arguments.contains(&AS_ARCHIVE) {
            command.stdout(Stdio::null());
        }
        // A snapshot names its cluster in a tag.
        let tagged: Option<&str> = arguments.iter().find_map(|it| it.strip_prefix("cluster="));
        // `unlock` needs the real host name to recognise the locks of other programs on this node.
        let cluster: Option<&str> = self.cluster.as_deref().or(tagged).filter(|_| name != "unlock");
        let is_hopeless =
            || -> bool { messages::read(&errors).is_ok_and(|it| messages::is_hopeless(&it)) };
        let child: Child = spawn(&mut command, effort.nice(), cluster)?;
        let status = self.wait(child, effort.limit(), is_hopeless)?;
        let text: String = messages::read(&errors)?;
        let said = messages::summary(&text, &self.credentials);
        if messages::may_blame_cache(&text) && !matches!(name, "check" | "restore" | "repair") {
            // Restic 0.14 never replaces a damaged file in its cache.
            let _ = remove_directory(&self.cache);
        }
        // Restic only warns of a snapshot that it cannot load. A leader that trusted such a list
        // would delete the parts of the unseen backup.
        if name == "snapshots" && self.cluster.is_some() && text.contains(" load snapshot") {
            return Err(ResticError::Failed(said));
        }
        match status {
            Some(status) if status.success() => Ok(read_from_start(&mut output, u64::MAX)?),
            None if self.is_cancelled() => Err(ResticError::Cancelled),
            None if !is_hopeless() => {
                Err(ResticError::Late { seconds: effort.limit().as_secs(), said })
            }
            Some(status) if status.code().is_none() => {
                Err(ResticError::Failed(format!("{status}; does the node lack memory?")))
            }
            Some(status) if said.is_empty() => Err(ResticError::Failed(status.to_string())),
            _ => Err(messages::error(name, status.and_then(|it| it.code()), said, text)),
        }
    }

    /// Runs restic, and returns its standard output.
    ///
    /// # Errors
    /// When restic fails or takes too long.
    pub fn run(&self, effort: Effort, arguments: &[&str]) -> Result<Vec<u8>, ResticError> {
        self.run_in(Path::new("/"), effort, arguments)
    }

    /// Reads a folder of a snapshot whole, and keeps nothing.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn read_back(&self, snapshot: &str, folder: &str) -> Result<(), ResticError> {
        self.run(Effort::Transfer, &["dump", "--no-lock", "--quiet", AS_ARCHIVE, snapshot, folder])
            .map(drop)
    }

    /// Returns the version of restic, such as "0.16.4".
    fn version(&self) -> Result<String, ResticError> {
        let line = self.run(Effort::Probe, &["version"])?;
        Ok(String::from_utf8_lossy(&line).split_whitespace().nth(1).unwrap_or_default().into())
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
        let output = match self.run_in(parent, Effort::Transfer, arguments) {
            // After a repair, restic reports each gap in the previous snapshot as an error.
            Err(ResticError::Files { .. }) if !reads_all => {
                return self.store(directory, host, tags, true);
            }
            stored => stored?,
        };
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
