//! Tests a guard without a daemon, through its socket: how the guard counts leases, and how its
//! program is replaced.
//!
//! Some tests run again with a deliberate mistake, which proves that they can fail.

use std::{
    fs::{self, Permissions},
    io::{BufRead, BufReader, ErrorKind, Write},
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::{Path, PathBuf},
    process::Command,
    thread::sleep,
    time::Duration,
};

use cluster_tests::{Keeper, binary, cgroup_root, unread_pipe, until};
use fleet_guard::{Lease, Status};
use nix::{
    sys::signal::{Signal, kill},
    time::{ClockId, clock_gettime},
    unistd::Pid,
};
use tempfile::TempDir;

/// Attempts of a test that must act just before a lease ends. A busy machine can make the test miss
/// that moment, while a faulty guard fails each attempt.
const ATTEMPTS: u32 = 10;

/// The guards of a host that has no daemon.
struct Guards {
    keepers: Vec<Keeper>,
    directory: TempDir,
    group: PathBuf,
}

impl Guards {
    fn start(mutant: Option<&'static str>) -> Self {
        Self::beside(&binary(), mutant)
    }

    /// Starts the guards next to `binary`.
    fn beside(binary: &Path, mutant: Option<&'static str>) -> Self {
        Self::within(binary, || {
            let mut command = Command::new("env");
            command.args(mutant.map(|mutant| format!("FLEET_MUTANT={mutant}")));
            command
        })
    }

    /// Starts the guards next to `binary`, through the command that `within` returns.
    fn within(binary: &Path, within: impl Fn() -> Command) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let name = directory.path().file_name().expect("a name");
        let group = cgroup_root().join("fleet-guard-test").join(name);
        let keepers = Keeper::start_all(within, binary, directory.path(), &group);
        Self { keepers, directory, group }
    }

    fn try_connect(&self) -> Option<Asking> {
        let socket = UnixStream::connect(self.directory.path().join("strict/socket"));
        Some(Asking(BufReader::new(socket.ok()?)))
    }

    /// Returns the status of the program that has replaced the guard's previous program.
    ///
    /// The kernel closes the previous listener last, and resets a connection that arrived there.
    fn status_of_new_program(&self) -> Status {
        until(5, "the new program", || self.try_connect()?.try_ask("status").ok()?.parse().ok())
    }

    /// Connects to the guard of strict agents.
    fn connect(&self) -> Asking {
        self.try_connect().expect("a guard")
    }
}

impl Drop for Guards {
    fn drop(&mut self) {
        self.keepers.clear();
        for class in ["strict", "sticky", "pinned", ""] {
            // A group that is not empty yet stays until the next run.
            let _ = fs::remove_dir(self.group.join(class));
        }
    }
}

struct Asking(BufReader<UnixStream>);

impl Asking {
    fn try_ask(&mut self, request: &str) -> std::io::Result<String> {
        writeln!(self.0.get_mut(), "{request}")?;
        let mut answer = String::new();
        self.0.read_line(&mut answer)?;
        Ok(answer.trim().to_owned())
    }

    fn ask(&mut self, request: &str) -> String {
        self.try_ask(request).expect("an answer")
    }

    /// Takes a lease whose grant arrives after `delay`.
    fn take_lease(&mut self, lease_ms: u64, delay: Duration) -> Status {
        let begun = self.ask("begin");
        sleep(delay);
        let nonce = begun.strip_prefix("nonce ").expect("a nonce");
        self.ask(&format!("grant {nonce} 1 {lease_ms}")).parse().expect("a status")
    }
}

fn boot_ms() -> u64 {
    let now = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME).expect("a clock"));
    u64::try_from(now.as_millis()).expect("not that long")
}

#[test]
fn a_renewal_that_is_forged_old_or_replayed_is_refused() {
    let guards = Guards::start(None);
    let mut asking = guards.connect();
    let held = asking.take_lease(8_000, Duration::ZERO).held.expect("a lease");
    let begin = |asking: &mut Asking| asking.ask("begin").replace("nonce ", "");
    let (used, other) = (begin(&mut asking), begin(&mut asking));
    let forged = used.parse::<u64>().expect("a number") ^ 1;
    let granted = asking.ask(&format!("grant {used} 1 8000"));
    let now = granted.parse::<Status>().expect("a status").held.expect("a lease");
    assert!(now.deadline_ms >= held.deadline_ms);
    for (why, request) in [
        ("forged", format!("grant {forged} 1 9000")),
        ("replayed", format!("grant {used} 1 9000")),
        ("of another epoch", format!("grant {other} 2 9000")),
        ("of a nonce spent on a refusal", format!("grant {other} 1 9000")),
        ("too long", format!("grant {} 1 60000", begin(&mut asking))),
        ("shortening", format!("grant {} 1 1000", begin(&mut asking))),
        ("no number", "grant x 1 9000".into()),
        ("no request", "give me all".into()),
    ] {
        let answer = asking.ask(&request);
        assert!(answer.starts_with("refused "), "{why}: {answer}");
    }
    let status: Status = asking.ask("status").parse().expect("a status");
    assert_eq!(status.held, Some(now));
}

#[test]
fn a_guard_reports_that_it_cannot_create_namespaces() {
    let guards = Guards::within(&binary(), || {
        let mut command = Command::new("setpriv");
        command.arg("--bounding-set=-sys_admin");
        command
    });
    let mut asking = guards.connect();
    let status: Status = asking.ask("status").parse().expect("a status");
    assert!(
        status.unfit.is_some_and(|why| why.contains("namespace")),
        "the status does not mention namespaces"
    );
    assert!(asking.take_lease(3_000, Duration::ZERO).held.is_some(), "pinned agents may run there");
    let sticky = UnixStream::connect(guards.directory.path().join("sticky/socket"));
    let mut sticky = Asking(BufReader::new(sticky.expect("a guard")));
    let nonce = sticky.ask("begin").replace("nonce ", "");
    let answer = sticky.ask(&format!("grant {nonce} 1 3000"));
    assert!(answer.starts_with("refused"), "sticky agents would outlive their lease: {answer}");
    let whole = Guards::start(None);
    let status: Status = whole.connect().ask("status").parse().expect("a status");
    assert!(!status.unfit.is_some_and(|why| why.contains("namespace")));
}

/// Waits until the guard has closed the connection.
///
/// The kernel resets a connection that the old program had not accepted yet.
fn assert_closed(connection: &mut Asking) {
    match connection.0.read_line(&mut String::new()) {
        Ok(length) => assert_eq!(length, 0, "the guard answered without a request"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

/// A guard without real-time priority and namespace logs much, at its start and at each
/// replacement. Here nobody reads its log.
#[test]
fn a_guard_that_nobody_hears_keeps_its_lease() {
    let guards = Guards::within(&binary(), || {
        let mut command = Command::new("setpriv");
        command.arg("--bounding-set=-sys_nice,-sys_resource,-sys_admin").stderr(unread_pipe());
        command
    });
    let guard = pid(&guards);
    let held = guards.connect().take_lease(9_000, Duration::ZERO).held.expect("a lease");
    for _ in 0..2 {
        let mut before = guards.connect();
        kill(guard, Signal::SIGHUP).expect("a guard");
        assert_closed(&mut before);
        let status = guards.status_of_new_program();
        assert!(status.unfit.is_some(), "it has nothing to say");
        assert_eq!((status.held, pid(&guards)), (Some(held), guard), "its agents were ended");
    }
}

/// Takes a lease, and asks for a replacement when at most `left_ms` of the lease are left.
fn reload_late(guards: &Guards, left_ms: u64) -> (Asking, Lease) {
    let (guard, mut asking) = (pid(guards), guards.connect());
    let held = asking.take_lease(3_000, Duration::ZERO).held.expect("a lease");
    sleep(Duration::from_millis((held.deadline_ms - left_ms).saturating_sub(boot_ms())));
    // If this thread wakes late, the guard has ended with its lease.
    let _ = kill(guard, Signal::SIGHUP);
    (asking, held)
}

/// The guard refuses the replacement, because its lease is nearly over, and logs the refusal.
/// Nobody reads the log.
#[test]
fn a_guard_that_nobody_hears_outlives_a_reload_that_is_too_late() {
    let outlives = || {
        let guards = Guards::within(&binary(), || {
            let mut command = Command::new("env");
            command.stderr(unread_pipe());
            command
        });
        let (mut asking, held) = reload_late(&guards, 80);
        let status = asking.try_ask("status").ok().and_then(|it| it.parse::<Status>().ok());
        status.is_some_and(|status| status.held == Some(held))
    };
    assert!((0..ATTEMPTS).any(|_| outlives()), "no guard has answered after the reload");
}

#[test]
fn a_guard_reports_a_clock_that_stops_with_the_machine() {
    let own = tempfile::tempdir().expect("a directory");
    let guards = Guards::within(&binary(), || {
        let mut command = Command::new("unshare");
        let script = "echo kvm-clock > $0/clock
            mount --bind $0/clock /sys/devices/system/clocksource/clocksource0/current_clocksource
            exec \"$@\"";
        command.args(["--mount", "sh", "-c", script]).arg(own.path());
        command
    });
    let status: Status = guards.connect().ask("status").parse().expect("a status");
    assert!(
        status.unfit.is_some_and(|why| why.contains("kvm-clock")),
        "the status does not mention the clock"
    );
}

#[test]
fn a_guard_reports_missing_protection_from_paging_and_the_oom_killer() {
    let guards = Guards::start(None);
    let status: Status = guards.connect().ask("status").parse().expect("a status");
    let says = |lack| status.degraded.as_ref().is_some_and(|why| why.contains(lack));
    let about = |file: &str| fs::read_to_string(format!("/proc/{}/{file}", pid(&guards)));
    let process = about("status").expect("a process");
    let locked = process.lines().find_map(|line| line.strip_prefix("VmLck:")).expect("a size");
    assert!(!locked.trim().starts_with("0 ") || says("not locked"), "{locked}");
    let spared = about("oom_score_adj").expect("a process");
    assert!(spared.trim() == "-1000" || says("not spared"), "{spared}");
}

/// Returns whether a lease counts from its request, although its grant takes a second.
fn counts_from_the_request(mutant: Option<&'static str>) -> bool {
    let guards = Guards::start(mutant);
    let mut asking = guards.connect();
    let nonce = asking.ask("begin").replace("nonce ", "");
    // The guard has noted the request by now, however long its answer took.
    let requested_ms = boot_ms();
    sleep(Duration::from_secs(1));
    let status: Status = asking.ask(&format!("grant {nonce} 1 9000")).parse().expect("a status");
    // The holder's margin is a tenth of the lease.
    status.held.expect("a lease").deadline_ms <= requested_ms + 8_100
}

#[test]
fn a_lease_counts_from_its_request() {
    assert!(counts_from_the_request(None));
}

#[test]
fn mutant_deadline_from_grant_is_noticed() {
    assert!(!counts_from_the_request(Some("deadline-from-grant")), "not noticed, or never planted");
}

/// Returns the clock of the timer that kills a guard, as in `/proc/PID/timers`. The number 7 is
/// `CLOCK_BOOTTIME`, and 0 is the wall clock.
fn clock(mutant: Option<&'static str>) -> u32 {
    let guards = Guards::start(mutant);
    guards.connect().take_lease(3_000, Duration::ZERO);
    let path = format!("/proc/{}/timers", guards.keepers[0].pid());
    let timers = fs::read_to_string(path).expect("timers");
    let clock = timers.lines().find_map(|line| line.strip_prefix("ClockID: "));
    clock.expect("a timer").trim().parse().expect("a number")
}

#[test]
fn the_deadline_does_not_use_the_wall_clock() {
    assert_eq!(clock(None), 7);
}

#[test]
fn mutant_wall_clock_is_noticed() {
    assert_eq!(clock(Some("wall-clock")), 0, "the mistake was never planted");
}

fn pid(guards: &Guards) -> Pid {
    Pid::from_raw(guards.keepers[0].pid().try_into().expect("a pid"))
}

/// Less than a second of the lease is left, so the replacement must be quicker than that.
#[test]
fn a_guard_is_replaced_within_a_short_lease() {
    let is_replaced = || {
        let guards = Guards::start(None);
        let (mut before, held) = reload_late(&guards, 900);
        // The old connection ends, because the new program does not know it.
        assert_closed(&mut before);
        until(5, "the new program or the end of the lease", || {
            if boot_ms() >= held.deadline_ms {
                return Some(false);
            }
            let status: Status = guards.try_connect()?.try_ask("status").ok()?.parse().ok()?;
            Some(status.held == Some(held))
        })
    };
    assert!((0..ATTEMPTS).any(|_| is_replaced()), "no new program has kept the lease");
}

#[test]
fn a_guard_whose_new_program_hangs_ends_with_its_lease() {
    let programs = tempfile::tempdir().expect("a directory");
    let place = |name: &str| programs.path().join(name);
    for name in ["fleet-guard", "fleet-init"] {
        fs::copy(binary().with_file_name(name), place(name)).expect("a program");
    }
    let guards = Guards::beside(&place("fleet-cluster"), None);
    let (guard, mut asking) = (pid(&guards), guards.connect());
    let held = asking.take_lease(3_000, Duration::ZERO).held.expect("a lease");
    fs::remove_file(place("fleet-guard")).expect("a program");
    fs::write(place("fleet-guard"), "#!/bin/sh\nexec sleep infinity\n").expect("a program");
    fs::set_permissions(place("fleet-guard"), Permissions::from_mode(0o755)).expect("a program");
    kill(guard, Signal::SIGHUP).expect("a guard");
    let name = || fs::read_to_string(format!("/proc/{guard}/comm")).ok();
    until(5, "the new program", || name().filter(|name| name.trim() == "sleep"));
    until(20, "the end", || name().is_none().then_some(()));
    assert!(boot_ms() >= held.deadline_ms, "it ended before its lease");
}
