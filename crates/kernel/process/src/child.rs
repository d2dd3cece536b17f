//! Starts agents through init and waits for their exit.
//!
//! The processes are children of init, which the guard runs beside the daemon. Therefore they
//! outlive the daemon, and init keeps their exit statuses for the next daemon.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io::{self, Seek, Write},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::process::ExitStatusExt,
    },
    path::{Path, PathBuf},
    process::ExitStatus,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_init::{Report, Request, receive, send};
use procfs::process::{Process, Stat, StatFlags};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::oneshot,
};

use crate::{cgroup::Group, launch::LaunchSpec, logs::LogFile};

/// Status that is reported for a process whose exit status is lost, because init ended as well:
/// killed by `SIGKILL`.
const KILLED: i32 = 9;

/// Starts processes through init. Clones share one connection, which is renewed when init restarts.
#[derive(Clone)]
pub struct Launcher {
    socket: PathBuf,
    /// The file `fleet-launch`, opened once. An upgrade may replace the file at its path by a
    /// version that reads other launch specifications.
    program: Arc<File>,
    link: Arc<Mutex<Link>>,
}

#[derive(Default)]
struct Link {
    /// Connection to init. `None` until the first launch, and after init has ended.
    socket: Option<Arc<OwnedFd>>,
    launches: HashMap<String, oneshot::Sender<io::Result<Child>>>,
    exits: HashMap<String, oneshot::Sender<i32>>,
    listing: Option<(Vec<Child>, oneshot::Sender<Vec<Child>>)>,
    /// Processes that init has reported as running since this daemon reconnected, while the list is
    /// still incomplete. `None` at all other times.
    rejoined: Option<HashSet<String>>,
}

/// A process that this daemon or an earlier one started.
#[derive(Debug)]
pub struct Child {
    key: String,
    pid: u32,
    /// `None` if the process had ended before this daemon asked for it.
    pidfd: Option<OwnedFd>,
    /// Receives the exit status. `None` after the status has arrived, or when init can no longer
    /// send it.
    exit: Option<oneshot::Receiver<i32>>,
    status: Option<i32>,
    /// See [`Child::hold_mounts`].
    mounts: Option<File>,
}

impl Link {
    fn child(&mut self, key: &str, pidfd: Option<OwnedFd>) -> Child {
        let (ended, exit) = oneshot::channel();
        self.exits.insert(key.to_owned(), ended);
        let pid = pidfd.as_ref().and_then(|pidfd| pid_of(pidfd).ok()).unwrap_or(0);
        Child { key: key.to_owned(), pid, pidfd, exit: Some(exit), status: None, mounts: None }
    }

    fn hear(&mut self, report: Report, descriptors: Vec<OwnedFd>) {
        let pidfd = descriptors.into_iter().next();
        match report {
            Report::Launched(key) => {
                let child = self.child(&key, pidfd);
                if let Some(reply) = self.launches.remove(&key) {
                    // The caller may have given up. Its control group is killed later.
                    let _ = reply.send(Ok(child));
                }
            }
            // Only init receives this report.
            Report::Born(..) => {}
            Report::Failed(key, why) => {
                if let Some(reply) = self.launches.remove(&key) {
                    let _ = reply.send(Err(io::Error::other(why)));
                }
            }
            Report::Running(key) if let Some(running) = &mut self.rejoined => {
                running.insert(key);
            }
            Report::Running(key) => {
                let child = self.child(&key, pidfd);
                if let Some((found, _)) = &mut self.listing {
                    found.push(child);
                }
            }
            Report::Exited(key, status) => {
                if !self.exits.contains_key(&key) && self.listing.is_some() {
                    let child = self.child(&key, None);
                    if let Some((found, _)) = &mut self.listing {
                        found.push(child);
                    }
                }
                if let Some(exit) = self.exits.remove(&key) {
                    let _ = exit.send(status);
                }
            }
            Report::Listed => {
                if let Some((found, reply)) = self.listing.take() {
                    let _ = reply.send(found);
                }
                // Another init does not know the remaining processes, so nobody will report their
                // exit.
                if let Some(running) = self.rejoined.take() {
                    self.exits.retain(|key, _| running.contains(key));
                }
            }
        }
    }
}

/// Returns the pid of the process behind a pidfd, as this process sees it.
fn pid_of(pidfd: &OwnedFd) -> io::Result<u32> {
    let about = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", pidfd.as_raw_fd()))?;
    let line = about.lines().find_map(|line| line.strip_prefix("Pid:"));
    line.and_then(|pid| pid.trim().parse().ok()).ok_or(io::ErrorKind::InvalidData.into())
}

fn specification(spec: &LaunchSpec) -> io::Result<File> {
    let mut file = File::from(memfd_create("launch", MemfdFlags::CLOEXEC)?);
    file.write_all(&serde_json::to_vec(spec).map_err(io::Error::other)?)?;
    file.rewind()?;
    Ok(file)
}

impl Launcher {
    /// Creates a launcher that uses the init at `socket`. Init need not listen there yet.
    ///
    /// # Errors
    /// When `fleet-launch` is not in the directory of this program.
    pub fn new(socket: PathBuf) -> io::Result<Self> {
        let path = std::env::current_exe()?.with_file_name("fleet-launch");
        let program = File::open(&path)
            .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))?;
        Ok(Self { socket, program: Arc::new(program), link: Arc::default() })
    }

    fn link(&self) -> MutexGuard<'_, Link> {
        self.link.lock().expect("no holder panics")
    }

    /// Returns the connection to init and opens it if necessary. A thread receives the reports of
    /// init until init ends.
    fn connected(&self) -> io::Result<Arc<OwnedFd>> {
        let mut link = self.link();
        if let Some(socket) = &link.socket {
            return Ok(socket.clone());
        }
        let socket = Arc::new(open(&self.socket)?);
        link.socket = Some(socket.clone());
        let (mut heard, shared) = (socket.clone(), self.clone());
        std::thread::Builder::new().name("launch".into()).spawn(move || {
            loop {
                while let Ok(Some((report, descriptors))) = receive::<Report>(&heard) {
                    shared.link().hear(report, descriptors);
                }
                match shared.rejoin() {
                    Ok(socket) => heard = socket,
                    Err(_) => break,
                }
            }
        })?;
        Ok(socket)
    }

    /// Reconnects to an init that closed the connection, and asks for the reports that this daemon
    /// missed.
    ///
    /// Init closes the connection when the daemon has not read from it for long. If init is gone,
    /// everybody who waits for a launch or an exit receives an error.
    fn rejoin(&self) -> io::Result<Arc<OwnedFd>> {
        let mut link = self.link();
        let exits = std::mem::take(&mut *link).exits;
        let socket = Arc::new(open(&self.socket)?);
        send(&*socket, &Request::List, &[])?;
        *link = Link { socket: Some(socket.clone()), exits, ..Link::default() };
        link.rejoined = Some(HashSet::new());
        Ok(socket)
    }

    /// Returns the processes that earlier daemons started, including those that have ended since.
    ///
    /// Call this before the first launch.
    ///
    /// # Errors
    /// When init does not answer.
    pub async fn found(&self) -> io::Result<Vec<Child>> {
        let socket = self.connected()?;
        let (reply, answer) = oneshot::channel();
        self.link().listing = Some((Vec::new(), reply));
        send(&*socket, &Request::List, &[])?;
        answer.await.map_err(|_| gone())
    }

    /// Starts `spec` in `group` and appends its output to `log`.
    ///
    /// `key` identifies the process. It contains no spaces and was never used before.
    ///
    /// # Errors
    /// When the process cannot be created. After a later failure, the process writes a message to
    /// its log and exits.
    pub async fn launch(
        &self,
        key: &str,
        spec: &LaunchSpec,
        log: &LogFile,
        group: &Group,
    ) -> io::Result<Child> {
        self.launch_with(key, spec, log.open()?.into(), group).await
    }

    /// Starts `spec` in `group`. `output` is the log of an agent, the pipe of a build, or the
    /// socket of a command's reaper.
    ///
    /// # Errors
    /// When the process cannot be created.
    pub async fn launch_with(
        &self,
        key: &str,
        spec: &LaunchSpec,
        output: OwnedFd,
        group: &Group,
    ) -> io::Result<Child> {
        let socket = self.connected()?;
        let (input, group) = (specification(spec)?, File::open(group.path())?);
        let (reply, answer) = oneshot::channel();
        self.link().launches.insert(key.to_owned(), reply);
        let given = [self.program.as_fd(), input.as_fd(), output.as_fd(), group.as_fd()];
        send(&*socket, &Request::Launch(key.to_owned()), &given)?;
        answer.await.map_err(|_| gone())?
    }

    /// Tells init to forget a process that has ended.
    pub fn forget(&self, child: &Child) {
        // Release the lock before sending. The thread that reads the reports of init needs the
        // lock, and init waits for that thread when it has many reports to send.
        let socket = self.link().socket.clone();
        if let Some(socket) = socket {
            // An init that is gone has forgotten everything.
            let _ = send(&*socket, &Request::Forget(child.key.clone()), &[]);
        }
    }
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    let socket =
        socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

fn gone() -> io::Error {
    io::Error::other("the guard ended, and with it everything it ran")
}

impl Child {
    /// Returns the pid, for people to read. Returns 0 if the process had ended before this daemon
    /// asked.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Keeps the mount namespace of the process open, so that the kernel reports the exit sooner.
    ///
    /// Otherwise the kernel dismantles the mounts before it reports the exit, which takes about 5 %
    /// of the time of a restart.
    pub fn hold_mounts(&mut self) {
        if self.mounts.is_none() {
            // The process may have ended already. Then there is nothing to keep open.
            self.mounts = File::open(format!("/proc/{}/ns/mnt", self.pid)).ok();
        }
    }

    /// Returns the mount namespace that [`Child::hold_mounts`] kept open. Dropping the file takes
    /// the kernel some time.
    pub fn take_mounts(&mut self) -> Option<File> {
        self.mounts.take()
    }

    /// Returns the key that the process was launched with.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Sends the signal with this number to the process.
    ///
    /// # Errors
    /// When the kernel refuses; a process that is gone is no error.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        self.pidfd.as_ref().map_or(Ok(()), |pidfd| crate::signals::send(pidfd, signal))
    }

    /// Returns whether the process was running when this daemon first heard of it.
    pub fn was_running(&self) -> bool {
        self.pidfd.is_some()
    }

    /// Returns whether init reported the exit status. Valid after [`Child::wait`].
    pub fn was_told_of(&self) -> bool {
        self.status.is_some()
    }

    /// Waits until the process has ended and returns its exit status. Cancelling this call loses
    /// nothing.
    pub async fn wait(&mut self) -> ExitStatus {
        if let Some(exit) = &mut self.exit {
            self.status = exit.await.ok();
            self.exit = None;
        }
        if self.status.is_none() {
            // Allocate this rarely needed future only now, so that it does not enlarge the future
            // of every caller.
            Box::pin(self.ended()).await;
        }
        ExitStatus::from_raw(self.status.unwrap_or(KILLED))
    }

    /// Waits for the end of a process whose exit status nobody will report.
    ///
    /// Either init has ended, and the process with it, or init closed the connection to this daemon
    /// and the process still runs.
    async fn ended(&self) {
        let Some(pidfd) = &self.pidfd else { return };
        #[expect(
            deprecated,
            reason = "a BorrowedFd keeps its file; the replacement is unsafe code"
        )]
        let pidfd = AsyncFd::with_interest(pidfd.as_fd(), Interest::READABLE);
        if let Ok(pidfd) = pidfd {
            // A pidfd becomes readable when its process has ended.
            let _ = pidfd.readable().await;
        }
    }
}

/// Returns whether a launched process has loaded its own program, and has not ended.
///
/// Until its `execve` is complete, the process is a copy of the launcher.
///
/// # Errors
/// If the kernel no longer knows the process.
pub fn runs_program(pid: u32) -> io::Result<bool> {
    let process: Process = Process::new(pid.cast_signed()).map_err(io::Error::other)?;
    let stat: Stat = process.stat().map_err(io::Error::other)?;
    let is_launcher: bool = stat.flags & StatFlags::PF_FORKNOEXEC.bits() != 0;
    // The kernel sets the address of the code after the arguments and the environment. The address
    // is also 0 for a program that runs on without its first thread.
    Ok(!is_launcher && (stat.startcode != 0 || stat.num_threads > 1))
}

/// Returns the signal that ended a process as `Ok`, or its exit code as `Err`.
pub fn signal_or_code(status: ExitStatus) -> Result<i32, i32> {
    status.signal().map_or_else(|| Err(status.code().unwrap_or(-1)), Ok)
}

#[cfg(test)]
mod tests {
    use std::{future::Future, process::Command, task::Poll};

    use rustix::{
        net::{accept, bind, listen},
        process::{Pid, PidfdFlags, pidfd_open},
    };
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    /// Plays init: accepts a daemon, expects its request for the list, and sends the `known`
    /// reports.
    fn list(init: &OwnedFd, known: &[(Report, Option<&OwnedFd>)]) -> OwnedFd {
        let daemon = accept(init).unwrap();
        assert!(matches!(receive(&daemon).unwrap().unwrap().0, Request::List));
        for (report, pidfd) in known {
            let beside: Vec<_> = pidfd.iter().map(|fd| fd.as_fd()).collect();
            send(&daemon, report, &beside).unwrap();
        }
        send(&daemon, &Report::Listed, &[]).unwrap();
        daemon
    }

    #[tokio::test]
    async fn the_exit_code_arrives_though_init_had_cut_the_daemon_off() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("init");
        let init =
            socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
                .unwrap();
        bind(&init, &SocketAddrUnix::new(&path).unwrap()).unwrap();
        listen(&init, 1).unwrap();
        let says = std::thread::spawn(move || {
            let own = pidfd_open(rustix::process::getpid(), PidfdFlags::empty()).unwrap();
            let running = ["a", "b", "c"].map(|key| (Report::Running(key.into()), Some(&own)));
            drop(list(&init, &running));
            list(
                &init,
                &[(Report::Exited("a".into(), 78 << 8), None), (running[1].0.clone(), None)],
            )
        });
        let program = Arc::new(File::open("/dev/null").unwrap());
        let launcher = Launcher { socket: path, program, link: Arc::default() };
        let mut found = launcher.found().await.unwrap();
        assert_eq!(signal_or_code(found[0].wait().await), Err(78));
        let _daemon = says.join().unwrap();
        // The second list does not contain the last process.
        assert!(found[2].exit.as_mut().unwrap().await.is_err());
        assert!(
            found[1].exit.as_mut().unwrap().try_recv().is_err_and(|e| e == TryRecvError::Empty)
        );
    }

    #[tokio::test]
    async fn a_process_has_not_ended_because_init_is_silent() {
        let mut sleeps = Command::new("sleep").arg("1000").spawn().unwrap();
        let pidfd = pidfd_open(Pid::from_child(&sleeps), PidfdFlags::empty()).unwrap();
        let mut link = Link::default();
        let mut child = link.child("f/a", Some(pidfd));
        drop(link);
        for _ in 0..2 {
            let mut waiting = std::pin::pin!(child.wait());
            let polled = std::future::poll_fn(|cx| Poll::Ready(waiting.as_mut().poll(cx))).await;
            assert_eq!(polled, Poll::Pending);
        }
        sleeps.kill().unwrap();
        assert_eq!(signal_or_code(child.wait().await), Ok(KILLED));
        sleeps.wait().unwrap();
    }
}
