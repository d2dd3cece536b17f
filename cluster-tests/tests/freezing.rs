//! Freezes control groups as the daemon does while it copies an agent's files. No group stays
//! frozen, however the daemon ends.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    env,
    fs::{self, Permissions},
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    os::{
        fd::AsFd,
        unix::fs::{PermissionsExt, symlink},
    },
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    time::Duration,
};

use cluster_tests::{binary, until};
use fleet_process::{Freezer, Group, GroupError, Thawer, thaw_all};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::signal::{Signal, kill},
    unistd::{Pid, dup},
};
use tempfile::TempDir;

/// Environment variable with the control group that [`stand_in_for_a_daemon`] freezes.
const FREEZES: &str = "FLEET_TEST_FREEZES";
/// A limit for freezes that no test reaches, so that only the tested cause thaws a group.
const HOUR: Duration = Duration::from_secs(3_600);

/// A process in a control group of its own. The process sends back every line.
struct Echo {
    group: Group,
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Echo {
    fn start(name: &str) -> Self {
        let name = format!("fleet-tests/freezing-{}-{name}", std::process::id());
        let group = Group::root().unwrap().child(&name).unwrap();
        let mut process = Command::new("cat")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("cat is installed");
        fs::write(group.path().join("cgroup.procs"), process.id().to_string()).unwrap();
        let input = process.stdin.take().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let mut echo = Self { group, process, input, output };
        echo.answers();
        echo
    }

    fn ask(&mut self) {
        self.input.write_all(b"here\n").unwrap();
    }

    fn hear(&mut self) {
        let mut answer = String::new();
        self.output.read_line(&mut answer).unwrap();
        assert_eq!(answer, "here\n");
    }

    fn answers(&mut self) {
        self.ask();
        self.hear();
    }

    fn is_frozen(&self) -> bool {
        let events = fs::read_to_string(self.group.path().join("cgroup.events")).unwrap();
        events.contains("frozen 1")
    }

    /// Checks that the process does not answer, while another process answers many times.
    fn stands_still(&mut self, other: &mut Self) {
        assert!(self.is_frozen());
        self.ask();
        (0..1_000).for_each(|_| other.answers());
        let answer = &mut [PollFd::new(self.output.get_ref().as_fd(), PollFlags::POLLIN)];
        assert_eq!(poll(answer, PollTimeout::ZERO), Ok(0), "the frozen process answers");
    }

    /// Waits until the process answers the question of [`Echo::stands_still`].
    fn goes_on(&mut self) {
        until(5, "the thaw", || (!self.is_frozen()).then_some(()));
        self.hear();
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        let _ = self.group.kill();
        let _ = self.process.wait();
        let _ = self.group.remove();
    }
}

/// Repeats a freeze that times out. A process freezes only once it gets a processor, which on a
/// busy machine can take longer than a freeze waits.
fn patiently(freeze: impl Fn() -> Result<(), GroupError>) {
    let outcome = until(5, "the freeze", || match freeze() {
        Err(GroupError::Io { source, .. }) if source.kind() == ErrorKind::TimedOut => None,
        outcome => Some(outcome),
    });
    outcome.unwrap();
}

#[test]
fn a_frozen_process_stands_still_and_goes_on_afterwards() {
    let (mut frozen, mut other) = (Echo::start("frozen"), Echo::start("other"));
    patiently(|| frozen.group.freeze());
    frozen.stands_still(&mut other);
    frozen.group.thaw().unwrap();
    frozen.goes_on();
    patiently(|| frozen.group.freeze());
    frozen.group.kill().unwrap();
    frozen.process.wait().unwrap();
    frozen.group.remove().unwrap();
    frozen.group.thaw().expect("a missing group is no error");
    assert!(frozen.group.freeze().is_err());
}

#[test]
fn a_freezer_thaws_when_it_is_told_dropped_or_in_a_panic() {
    let (mut frozen, mut other) = (Echo::start("held"), Echo::start("free"));
    let freezer = || Freezer::new(frozen.group.clone(), Thawer::default().with_freeze_max(HOUR));
    let [told, dropped, panics] = [(); 3].map(|()| freezer());
    for _ in 0..2 {
        patiently(|| told.freeze());
        told.freeze().unwrap();
        frozen.stands_still(&mut other);
        told.thaw();
        frozen.goes_on();
    }
    patiently(|| dropped.freeze());
    frozen.stands_still(&mut other);
    drop(dropped);
    frozen.goes_on();
    patiently(|| panics.freeze());
    frozen.stands_still(&mut other);
    let panicked = std::thread::spawn(move || {
        let _held = panics;
        panic!("a test wants this panic");
    });
    assert!(panicked.join().is_err());
    frozen.goes_on();
}

#[test]
fn a_new_daemon_thaws_all_groups_below_another() {
    let (mut one, mut two) = (Echo::start("class/one"), Echo::start("class/two"));
    let mut other = Echo::start("unfrozen");
    for echo in [&mut one, &mut two] {
        patiently(|| echo.group.freeze());
        echo.stands_still(&mut other);
    }
    let class = one.group.path().parent().unwrap().to_owned();
    thaw_all(&Group::root().unwrap().at(class.to_str().unwrap()));
    for mut echo in [one, two] {
        echo.goes_on();
    }
    fs::remove_dir(class).unwrap();
}

/// A copy of this test program that freezes a group as a daemon does.
struct StandIn {
    process: Child,
    /// Directory with the copy and the `fleet-launch` beside it.
    directory: TempDir,
}

impl StandIn {
    /// Starts the copy and waits until `group` is frozen. `place` puts `fleet-launch` at a path.
    fn start(group: &Group, place: impl Fn(&Path)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("daemon");
        fs::copy(env::current_exe().unwrap(), &program).unwrap();
        place(&directory.path().join("fleet-launch"));
        let mut process = Command::new(program)
            .args(["--exact", "freezing::a_group_thaws_when_the_daemon_is_killed", "--nocapture"])
            .env(FREEZES, group.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        assert!(output.lines().map_while(Result::ok).any(|line| line.ends_with("frozen")));
        Self { process, directory }
    }

    /// Kills the copy and returns what it logged.
    fn kill(&mut self) -> String {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        let mut log = String::new();
        self.process.stderr.take().unwrap().read_to_string(&mut log).unwrap();
        log
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Plays the daemon that dies while an agent is frozen.
fn stand_in_for_a_daemon(group: &str) -> ! {
    let _inheritable = dup(std::io::stdin()).unwrap();
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let group = Group::root().unwrap().at(group);
    let freezer = Freezer::new(group, Thawer::start().with_freeze_max(HOUR));
    // The process that outlives this one has to know that only the last freeze matters.
    patiently(|| freezer.freeze());
    freezer.thaw();
    patiently(|| freezer.freeze());
    std::io::stdout().write_all(b"frozen\n").unwrap();
    loop {
        std::thread::park();
    }
}

/// Returns the pid of the process that a daemon in `directory` started to thaw agents.
fn thawer(directory: &Path) -> Option<i32> {
    let program = directory.join("fleet-launch").into_os_string().into_string().unwrap();
    fs::read_dir("/proc").unwrap().flatten().find_map(|process| {
        let arguments = fs::read_to_string(process.path().join("cmdline")).ok()?;
        let pid = process.file_name().into_string().ok()?.parse().ok()?;
        (arguments.split('\0').next() == Some(&program)).then_some(pid)
    })
}

#[test]
fn a_group_thaws_when_the_daemon_is_killed() {
    // `StandIn` runs this test in a copy of the test program, and kills the copy.
    if let Ok(group) = env::var(FREEZES) {
        stand_in_for_a_daemon(&group);
    }
    let (mut frozen, mut other) = (Echo::start("orphan"), Echo::start("free-orphan"));
    let launch = binary().with_file_name("fleet-launch");
    let mut daemon = StandIn::start(&frozen.group, |path| symlink(&launch, path).unwrap());
    frozen.stands_still(&mut other);
    let pid = thawer(daemon.directory.path()).expect("a process that outlives the daemon");
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
    assert_eq!(open, 3, "it has files of the daemon");
    kill(Pid::from_raw(pid), Signal::SIGTERM).unwrap();
    frozen.stands_still(&mut other);
    assert_eq!(daemon.kill(), "");
    frozen.goes_on();
    let ended = || thawer(daemon.directory.path()).is_none().then_some(());
    until(5, "the end of the process that thaws", ended);
}

#[test]
fn agents_are_frozen_although_the_thawer_fails_to_start() {
    let (mut frozen, mut other) = (Echo::start("alone"), Echo::start("free-alone"));
    let mut daemon = StandIn::start(&frozen.group, |path| {
        fs::write(path, "#!/bin/sh\nexit 125\n").unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    });
    frozen.stands_still(&mut other);
    let log = daemon.kill();
    assert!(log.lines().count() == 1 && log.contains("exit status: 125"), "{log}");
    frozen.group.thaw().unwrap();
    frozen.goes_on();
}

#[test]
fn the_limit_ends_a_freeze_for_all_holders_and_wakes_no_sleeper() {
    let (mut frozen, mut other) = (Echo::start("limited"), Echo::start("free-limited"));
    let thawer = Thawer::default().with_freeze_max(Duration::from_millis(200));
    let [crowd, copy] = [(); 2].map(|()| Freezer::new(frozen.group.clone(), thawer.clone()));
    let expire = || {
        for holder in [&crowd, &copy] {
            until(5, "the end of the break", || holder.hold().unwrap().then_some(()));
        }
        until(5, "the limit", || (!crowd.is_holding() && !copy.is_holding()).then_some(()));
    };
    expire();
    frozen.ask();
    frozen.goes_on();
    frozen.group.sleep(b"note", &thawer).unwrap();
    expire();
    until(5, "the sleep", || frozen.is_frozen().then_some(()));
    frozen.stands_still(&mut other);
    frozen.group.wake(&thawer).unwrap();
    frozen.goes_on();
}

#[test]
fn a_prolonged_freeze_ends_with_its_holder_or_without_progress() {
    let (mut slow, other) = (Echo::start("prolonged"), Echo::start("free-prolonged"));
    let thawer = Thawer::default().with_freeze_max(Duration::from_secs(1));
    let [copy, crowd] = [(); 2].map(|()| Freezer::new(slow.group.clone(), thawer.clone()));
    let later = Freezer::new(other.group.clone(), thawer.clone());
    assert!(copy.hold().unwrap() && copy.prolong(Duration::from_secs(600)));
    assert!(crowd.hold().unwrap() && later.hold().unwrap());
    until(5, "the limit of a later freeze", || (!later.is_holding()).then_some(()));
    assert!(copy.is_holding());
    copy.thaw();
    until(5, "the limit of the other holder", || (!crowd.is_holding()).then_some(()));

    until(5, "the end of the break", || copy.hold().unwrap().then_some(()));
    assert!(copy.prolong(Duration::from_millis(1_100)));
    until(5, "the end without progress", || (!copy.is_holding()).then_some(()));
    assert!(!copy.prolong(Duration::from_secs(600)));
    slow.ask();
    slow.goes_on();
}
