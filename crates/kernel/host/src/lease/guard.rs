//! Client of `fleet-guard`, the process that holds the node's lease.
//!
//! The guard kills every agent when the lease ends, whatever the daemon does at that time.

use std::{
    io::{self, BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use fleet_guard::Status;
use fleet_process::{EgressLease, Group};
use fleet_runtime::clock::boot_ms;
use fleet_types::{AgentClass, Epoch};
use tokio::sync::watch;

use crate::lease::Lease;

/// Longest wait for an answer of the guard, which does no slow work.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest sleep of the watching thread. Its clock stops while the machine is suspended, but the
/// clock of leases does not.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Pause between checks whether all agents of an ended lease are gone. Agents that outlast the
/// node's lease are checked less often, because no new registration waits for them.
const EXIT_POLL: Duration = Duration::from_millis(20);
const EXIT_POLL_LASTING: Duration = Duration::from_millis(200);

struct Shared {
    socket: PathBuf,
    stream: Mutex<Option<BufReader<UnixStream>>>,
    lease: Mutex<Option<Lease>>,
    lease_changed: Condvar,
    announced: watch::Sender<Option<Lease>>,
    lacks: watch::Sender<Lacks>,
    leases_egress: bool,
    /// Lease on the network traffic of the agents, with the epoch that it belongs to. It exists
    /// once an agent was started.
    egress: Mutex<Option<(Epoch, Arc<EgressLease>)>>,
}

/// Limitations of a guard on this machine, in words.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lacks {
    /// Why the guard may kill agents too late.
    pub degraded: Option<String>,
    /// Why the guard may kill strict agents too late. Such a node must not run strict agents.
    pub unfit: Option<String>,
}

/// Handle to the guard. Clones share the connection, which is opened again when the guard restarts.
#[derive(Clone)]
pub struct Guard {
    shared: Arc<Shared>,
    class: AgentClass,
}

impl Shared {
    /// Returns the lease that the guard reports; none if it holds none or if `answer` is no status.
    fn held(&self, answer: &str) -> Option<Lease> {
        let Status { held, degraded, unfit } = answer.parse().ok()?;
        let from_guard = |why: Option<String>| why.map(|why| format!("guard: {why}"));
        let lacks = Lacks { degraded: from_guard(degraded), unfit: from_guard(unfit) };
        self.lacks.send_if_modified(|known| {
            let news = *known != lacks;
            if news {
                tracing::warn!(
                    degraded = lacks.degraded,
                    unfit = lacks.unfit,
                    "the guard reports what it cannot do"
                );
            }
            *known = lacks;
            news
        });
        held.map(|held| Lease { epoch: Epoch(held.epoch), deadline_ms: held.deadline_ms })
    }

    /// Sends a request and returns the guard's answer.
    ///
    /// If the guard restarted, its predecessor died together with its agents. Until the daemon has
    /// announced the end of that lease, the new guard gets no request except `status`.
    fn ask(&self, request: &str) -> io::Result<String> {
        let mut held = self.stream.lock().expect("no holder panics");
        if let Some(stream) = held.take()
            && let Ok((stream, answer)) = self.ask_over(Some(stream), request)
        {
            *held = Some(stream);
            return Ok(answer);
        }
        let (stream, status) = self.ask_over(None, "status")?;
        if self.held(&status).is_none() && self.announced.borrow().is_some() {
            return match request {
                "status" => Ok(status),
                _ => Err(io::Error::other("the guard died, and its agents with it")),
            };
        }
        let (stream, answer) = self.ask_over(Some(stream), request)?;
        *held = Some(stream);
        Ok(answer)
    }

    fn ask_over(
        &self,
        stream: Option<BufReader<UnixStream>>,
        request: &str,
    ) -> io::Result<(BufReader<UnixStream>, String)> {
        let mut stream = match stream {
            Some(stream) => stream,
            None => {
                let stream = UnixStream::connect(&self.socket)?;
                stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
                stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
                BufReader::new(stream)
            }
        };
        stream.get_mut().write_all(format!("{request}\n").as_bytes())?;
        let mut answer = String::new();
        if stream.read_line(&mut answer)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok((stream, answer.trim().to_owned()))
    }

    fn hold(&self, lease: Option<Lease>) {
        *self.lease.lock().expect("no holder panics") = lease;
        self.lease_changed.notify_one();
    }

    fn current(&self) -> Option<Lease> {
        let lease = *self.lease.lock().expect("no holder panics");
        lease.filter(|lease| boot_ms() < lease.deadline_ms)
    }

    /// Extends the lease on network traffic to the end of the renewed lease. Traffic of agents from
    /// an earlier epoch stays blocked.
    fn extend_egress(&self, held: Lease) {
        let egress = self.egress.lock().expect("no holder panics").clone();
        if let Some((_, lease)) = egress.filter(|(epoch, _)| *epoch == held.epoch)
            && let Err(error) = lease.extend(held.deadline_ms)
        {
            tracing::error!(%error, "cannot extend the egress lease; agents cannot send");
        }
    }

    /// Returns the lease in force with the lease on its agents' network traffic, which this creates
    /// if needed.
    fn egress(&self) -> io::Result<Option<(Lease, Arc<EgressLease>)>> {
        // Read the lease while holding the lock. A renewal that comes later then extends the
        // traffic lease, too.
        let mut egress = self.egress.lock().expect("no holder panics");
        let Some(held) = self.current() else { return Ok(None) };
        let known = egress.take().filter(|(epoch, _)| *epoch == held.epoch);
        let (_, lease) = match known {
            Some(known) => known,
            None => (held.epoch, Arc::new(EgressLease::new(held.deadline_ms)?)),
        };
        *egress = Some((held.epoch, lease.clone()));
        Ok(Some((held, lease)))
    }

    /// Waits until the announced lease ends, or until it is time to check that the guard is alive.
    fn await_end(&self) {
        let mut lease = self.lease.lock().expect("no holder panics");
        loop {
            let left = match *lease {
                Some(held) => Duration::from_millis(held.deadline_ms.saturating_sub(boot_ms())),
                None if self.announced.borrow().is_some() => return,
                None => SLEEP_MAX,
            };
            if left.is_zero() {
                *lease = None;
                continue;
            }
            let waited = self.lease_changed.wait_timeout(lease, left.min(SLEEP_MAX));
            let (now, waited) = waited.expect("no holder panics");
            if waited.timed_out() && now.is_some() {
                return;
            }
            lease = now;
        }
    }

    /// Waits for the end of a lease, then until no agent runs, and announces it. A guard that
    /// answers without a lease has already killed all agents.
    fn watch(&self, class: AgentClass) {
        let mut said = String::new();
        loop {
            self.await_end();
            match self.ask("status") {
                Ok(answer) if self.held(&answer).is_none() => {
                    tracing::warn!(%class, "the lease is over: its agents on this node were ended");
                    self.hold(None);
                    self.announced.send_replace(None);
                    said.clear();
                }
                Ok(_) => said.clear(),
                Err(error) => {
                    let news = error.to_string();
                    if news != said {
                        let socket = self.socket.display();
                        tracing::error!(
                            %socket, %error,
                            "the guard does not answer: it ends with the lease, and systemd starts it \
                             again (`systemctl status fleet-guard@{class}` here)"
                        );
                        said = news;
                    }
                }
            }
            std::thread::sleep(if class == AgentClass::Strict {
                EXIT_POLL
            } else {
                EXIT_POLL_LASTING
            });
        }
    }
}

impl Guard {
    /// Connects to the guard for agents of `class` at `socket`.
    ///
    /// With `leases_egress`, the kernel blocks the network traffic of strict agents after their
    /// lease. Agents of other classes may outlast the epoch of their lease, so that this does not
    /// apply to them.
    ///
    /// # Errors
    /// If no guard answers at `socket`.
    pub fn connect(class: AgentClass, socket: &Path, leases_egress: bool) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            socket: socket.to_owned(),
            stream: Mutex::new(None),
            lease: Mutex::new(None),
            lease_changed: Condvar::new(),
            announced: watch::channel(None).0,
            lacks: watch::channel(Lacks::default()).0,
            leases_egress: leases_egress && class == AgentClass::Strict,
            egress: Mutex::new(None),
        });
        let held = shared.held(&shared.ask("status")?);
        shared.hold(held);
        shared.announced.send_replace(held);
        let watching = shared.clone();
        std::thread::Builder::new().name("guard-watch".into()).spawn(move || {
            watching.watch(class);
        })?;
        Ok(Self { shared, class })
    }

    /// Returns what the guard cannot do. The value can change when the guard restarts.
    pub fn lacks(&self) -> watch::Receiver<Lacks> {
        self.shared.lacks.subscribe()
    }

    /// Returns the class of agents that this guard supervises.
    pub fn class(&self) -> AgentClass {
        self.class
    }

    /// Returns the socket of the process that starts the agents.
    pub fn init_socket(&self) -> PathBuf {
        self.shared.socket.with_file_name("init")
    }

    /// Returns the file with the guard's state, for processes that cannot ask the guard.
    pub fn status_file(&self) -> PathBuf {
        self.shared.socket.with_file_name("status")
    }

    /// Begins a renewal and returns its nonce for the request to the leader. The renewed lease
    /// counts from this moment.
    ///
    /// # Errors
    /// If the guard does not answer. If it died, its agents died with it, and the next guard starts
    /// without a lease.
    pub fn begin(&self) -> io::Result<u64> {
        let answer = self.shared.ask("begin").inspect_err(|_| self.shared.hold(None))?;
        let nonce = answer.strip_prefix("nonce ").and_then(|nonce| nonce.parse().ok());
        nonce.ok_or_else(|| io::Error::other(answer))
    }

    /// Lets the guard accept leases of up to `lease_ms`, which a node on hold gets. If the guard
    /// refuses, the next grant fails visibly.
    pub fn raise(&self, lease_ms: u64) {
        if let Err(error) = self.shared.ask(&format!("raise {lease_ms}")) {
            tracing::error!(%error, "the guard does not answer");
        }
    }

    /// Passes a lease that the leader granted to the guard. If the guard refuses it, the old lease
    /// stays in force.
    pub fn grant(&self, nonce: u64, epoch: Epoch, lease_ms: u64) {
        match self.shared.ask(&format!("grant {nonce} {epoch} {lease_ms}")) {
            Ok(answer) => match self.shared.held(&answer) {
                Some(held) => {
                    self.shared.hold(Some(held));
                    self.shared.extend_egress(held);
                    self.shared.announced.send_replace(Some(held));
                    // The lease may have ended already. Wake the watching thread, so that it
                    // announces the end.
                    self.shared.lease_changed.notify_one();
                }
                None => tracing::warn!(answer, "the guard refused a renewed lease"),
            },
            Err(error) => {
                tracing::error!(%error, "the guard does not answer");
                self.shared.hold(None);
            }
        }
    }

    /// Returns the lease in force, if there is one. If the kernel supports it, traffic from `group`
    /// is blocked after the lease.
    ///
    /// # Errors
    /// If the kernel refuses to block traffic of this group.
    pub(crate) fn cover(&self, group: &Group) -> io::Result<Option<Lease>> {
        if !self.shared.leases_egress {
            super::egress::silence_orphans();
            return Ok(self.current());
        }
        let Some((held, lease)) = self.shared.egress()? else { return Ok(None) };
        lease.cover(group)?;
        Ok(Some(held))
    }

    /// Does the same as [`Guard::cover`] for an agent that an earlier daemon started. The traffic
    /// lease of that daemon is no longer extended.
    pub(crate) fn cover_adopted(&self, group: &Group) -> io::Result<()> {
        if self.shared.leases_egress {
            return self.cover(group).map(drop);
        }
        super::egress::silence_orphans();
        if let Err(error) = EgressLease::lift(group) {
            let group = group.path().display();
            tracing::warn!(%group, %error, "cannot lift the egress lease of an adopted agent");
        }
        Ok(())
    }

    /// Returns the lease in force, if there is one.
    pub fn current(&self) -> Option<Lease> {
        self.shared.current()
    }

    /// Ends the lease now, which kills every agent of this class.
    pub fn end(&self) {
        self.shared.hold(None);
        if let Err(error) = self.shared.ask("end") {
            tracing::error!(%error, "the guard does not answer");
        }
    }

    /// Returns when the lease in force has ended.
    pub(crate) async fn lease_ended(&self) {
        let mut lease = self.watch();
        // The guard announces a new lease a moment after it is in force. The waits fail only when
        // the sender is gone, and the guard's handle holds the sender.
        if self.current().is_some() {
            let _ = lease.wait_for(Option::is_some).await;
            let _ = lease.wait_for(Option::is_none).await;
        }
    }

    /// Returns a channel with the lease. It changes to none once the lease has ended and no agent
    /// runs any more.
    pub fn watch(&self) -> watch::Receiver<Option<Lease>> {
        self.shared.announced.subscribe()
    }
}
