//! The copy of a running agent's HOME is a state that the HOME had.

use std::{
    cell::{Cell, RefCell},
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Condvar, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fleet_proto::home::SyncResponse;

use super::fixture::{Fixture, data_bytes};
use crate::{Freezer, FrozenFiles, SourceError};

/// Large enough to fill a message, so that it is sent before the files after it are read.
const LARGE_BYTES: usize = 2 << 20;

/// Freezes an agent that makes all its steps with [`Agent::step`].
#[derive(Default)]
struct Agent {
    /// True from the request until the agent is thawed.
    must_freeze: AtomicBool,
    /// Locked during each step.
    is_frozen: Mutex<bool>,
    thawed: Condvar,
}

impl Agent {
    fn step(&self, step: impl FnOnce()) {
        // Otherwise the agent could take the lock again and again before the freezer gets it.
        while self.must_freeze.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
        let is_frozen = self.is_frozen.lock().unwrap();
        let _running = self.thawed.wait_while(is_frozen, |is_frozen| *is_frozen).unwrap();
        step();
    }
}

impl Freezer for Agent {
    fn freeze(&self) -> io::Result<()> {
        self.must_freeze.store(true, Ordering::Relaxed);
        *self.is_frozen.lock().unwrap() = true;
        Ok(())
    }

    fn thaw(&self) {
        *self.is_frozen.lock().unwrap() = false;
        self.must_freeze.store(false, Ordering::Relaxed);
        self.thawed.notify_all();
    }

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

/// Writes the same number to the first file in HOME and then to the last one.
fn write_number(home: &Path, number: u32, step: &dyn Fn(&dyn Fn())) {
    for name in ["a", "z"] {
        step(&|| fs::write(home.join(name), number.to_string()).unwrap());
    }
}

/// Returns whether the copy has a state that HOME had: the number in the first file is the same as
/// in the last one, or the next.
fn is_sound(copy: &Path) -> bool {
    let number = |name| fs::read_to_string(copy.join(name)).unwrap().parse::<u32>().unwrap();
    let ahead = number("a").checked_sub(number("z"));
    ahead.is_some_and(|ahead| ahead <= 1)
}

#[test]
fn a_copy_of_a_frozen_agent_is_sound() {
    copy_a_busy_agent(Fixture::new());
    copy_a_busy_agent(Fixture::watched());
}

fn copy_a_busy_agent(mut fixture: Fixture) {
    fixture.write("m", vec![1; LARGE_BYTES]);
    write_number(&fixture.home, 0, &|step| step());
    let (agent, is_done) = (Agent::default(), AtomicBool::new(false));
    let home = fixture.home.clone();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1.. {
                write_number(&home, number, &|step| agent.step(step));
                if is_done.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        let mut is_sound = || {
            fixture.sync_with(Some(&agent));
            is_sound(&fixture.copy())
        };
        let all = (0..50).all(|_| is_sound());
        is_done.store(true, Ordering::Relaxed);
        assert!(all);
    });
    fixture.sync();
    fixture.assert_equal();
}

/// Copies HOME while the agent writes a number after the first file was read.
fn copy_during_a_write(freezer: Option<&dyn Freezer>) -> bool {
    let mut fixture = Fixture::new();
    fixture.write("m", vec![1; LARGE_BYTES]);
    write_number(&fixture.home, 0, &|step| step());
    let mut receiver = fixture.receive();
    let mut index = std::mem::take(&mut fixture.index);
    let mut number = 0;
    let mut send = |changes| {
        if number == 0 {
            for _ in 0..2 {
                number += 1;
                write_number(&fixture.home, number, &|step| step());
            }
        }
        receiver.add(SyncResponse { changes, ..SyncResponse::default() }).unwrap();
        Ok(())
    };
    fixture.source().sync(&mut index, freezer, &mut send).unwrap();
    receiver
        .add(SyncResponse { end: Some(Default::default()), ..SyncResponse::default() })
        .unwrap();
    receiver.finish().unwrap();
    is_sound(&fixture.copy())
}

#[test]
fn only_a_freeze_makes_the_copy_of_a_running_agent_sound() {
    assert!(copy_during_a_write(Some(&Agent::default())));
    assert!(!copy_during_a_write(None));
}

/// Counts calls, and can fail.
#[derive(Default)]
struct Calls {
    frozen: Cell<u32>,
    thawed: Cell<u32>,
    is_broken: bool,
}

impl Freezer for Calls {
    fn freeze(&self) -> io::Result<()> {
        self.frozen.set(self.frozen.get() + 1);
        if self.is_broken { Err(io::Error::other("no control group")) } else { Ok(()) }
    }

    fn thaw(&self) {
        self.thawed.set(self.thawed.get() + 1);
    }

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

#[test]
fn an_agent_is_always_thawed() {
    let mut fixture = Fixture::new();
    fixture.write("file", "1");
    let broken = Calls { is_broken: true, ..Calls::default() };
    assert!(matches!(fixture.read(Some(&broken)), Err(SourceError::Freeze(_))));
    assert_eq!((broken.frozen.get(), broken.thawed.get()), (3, 3));

    let calls = Calls::default();
    let mut index = std::mem::take(&mut fixture.index);
    let mut source = fixture.source();
    source.limits.frozen = Duration::ZERO;
    let error = source.sync(&mut index, Some(&calls), &mut |_| Ok(())).unwrap_err();
    assert!(matches!(error, SourceError::TooSlow { .. }));
    assert!(SourceError::ends_with_stop(&error.to_string()));
    assert_eq!((calls.frozen.get(), calls.thawed.get()), (1, 1));
    fixture.index = index;

    // The next attempt sends everything, because the receiver has discarded the changes.
    let (round, _) = fixture.sync_with(Some(&calls));
    assert!(round.frozen > Duration::ZERO);
    assert_eq!((calls.frozen.get(), calls.thawed.get()), (2, 2));
    fixture.assert_equal();
}

#[test]
fn an_idle_agent_is_not_frozen() {
    let mut fixture = Fixture::new();
    fixture.write("file", "1");
    let calls = Calls::default();
    fixture.sync_with(Some(&calls));
    for _ in 0..3 {
        fixture.sync_with(Some(&calls));
    }
    assert_eq!(calls.frozen.get(), 1);
    fixture.assert_equal();
}

#[test]
fn a_stop_ends_only_the_failures_of_a_busy_home() {
    let busy = [
        SourceError::Freeze(io::Error::other("late")),
        SourceError::TooMuchChanged { mib: 64 },
        SourceError::EventsLost,
    ];
    assert!(busy.iter().all(|error| SourceError::ends_with_stop(&error.to_string())));
    assert!(!SourceError::ends_with_stop(&SourceError::TooManyEntries { max: 1 }.to_string()));
}

#[test]
fn a_round_that_has_sent_much_freezes_for_longer_instead_of_failing() {
    let mut fixture = Fixture::new();
    fixture.write("large", vec![1; 17 << 20]);
    fixture.limits.frozen = Duration::ZERO;
    let calls = Calls::default();
    let (_, messages) = fixture.sync_with(Some(&calls));
    assert_eq!((calls.frozen.get(), data_bytes(&messages)), (2, 17 << 20));
    fixture.assert_equal();
}

/// An agent whose first freeze expires before the pass is over, so that the agent writes again.
struct ExpiresOnce {
    home: PathBuf,
    freezes: Cell<u32>,
}

impl Freezer for ExpiresOnce {
    fn freeze(&self) -> io::Result<()> {
        self.freezes.set(self.freezes.get() + 1);
        if self.freezes.get() == 1 {
            // The discarded pass is the first to read this file, so the next pass must send it.
            fs::write(self.home.join("new"), "text")?;
        }
        Ok(())
    }

    fn is_holding(&self) -> bool {
        let has_expired = self.freezes.get() == 1;
        if has_expired {
            fs::write(self.home.join("a"), "later text").unwrap();
        }
        !has_expired
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

#[test]
fn a_pass_that_outlasts_its_freeze_is_repeated() {
    let mut fixture = Fixture::new();
    fixture.write("a", "text");
    let agent = ExpiresOnce { home: fixture.home.clone(), freezes: Cell::new(0) };
    fixture.sync_with(Some(&agent));
    assert_eq!(agent.freezes.get(), 2);
    assert_eq!(fs::read_to_string(fixture.copy().join("a")).unwrap(), "later text");
    fixture.assert_equal();
}

/// An agent whose answer waits. It rewrites its table just before each freeze.
struct Server {
    table: PathBuf,
    bytes: usize,
    freezes: Cell<u8>,
    /// Number of the steps after which the node ends the freeze.
    steps_left: Cell<usize>,
    read: RefCell<String>,
}

impl Server {
    fn new(fixture: &Fixture, bytes: usize, steps: usize) -> Self {
        fixture.write("table", "");
        let (table, steps_left) = (fixture.home.join("table"), Cell::new(steps));
        Self { table, bytes, freezes: Cell::new(0), steps_left, read: RefCell::default() }
    }
}

impl Freezer for Server {
    fn freeze(&self) -> io::Result<()> {
        self.freezes.set(self.freezes.get() + 1);
        fs::write(&self.table, vec![self.freezes.get(); self.bytes])
    }

    fn prolong(&self, read: &FrozenFiles) -> bool {
        self.read.replace(read.to_string());
        self.steps_left.replace(self.steps_left.get().saturating_sub(1)) > 0
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

#[test]
fn an_awaited_round_outlasts_the_limits_of_time_and_of_memory() {
    for (limit, mib) in [(Duration::ZERO, 2), (Duration::from_secs(600), 65)] {
        let mut fixture = Fixture::inside(tempfile::tempdir().unwrap());
        (fixture.limits.frozen, fixture.limits.frozen_long) = (limit, limit);
        let server = Server::new(&fixture, mib << 20, usize::MAX);
        fixture.sync_with(Some(&server));
        assert_eq!(server.freezes.get(), 1);
        assert!(server.read.borrow().ends_with(&format!("\"table\" has {mib} MiB")));
        assert!(fs::read(fixture.copy().join("table")).unwrap() == vec![1; mib << 20]);
    }
}

#[test]
fn a_freeze_that_ends_after_it_has_sent_changes_fails_its_round() {
    let mut fixture = Fixture::new();
    fixture.limits.frozen = Duration::ZERO;
    let server = Server::new(&fixture, 8 << 20, 20);
    assert!(matches!(fixture.read(Some(&server)), Err(SourceError::Freeze(_))));
    assert_eq!(server.freezes.get(), 1);
    fixture.sync();
    fixture.assert_equal();
}

#[test]
fn long_paths_have_a_limit_which_a_renamed_directory_does_not_exceed() {
    let mut fixture = Fixture::watched();
    fixture.limits.path_bytes = 1_000;
    (0..9).for_each(|number| fixture.write(&format!("b/{number:0>100}"), ""));
    fixture.sync();
    fs::rename(fixture.home.join("b"), fixture.home.join("a")).unwrap();
    fixture.sync();
    let further: String = "c".repeat(100);
    fixture.write(&further, "");
    let refusal: String = fixture.read(None).unwrap_err().to_string();
    assert!(refusal.contains("1000 bytes in the paths") && !refusal.contains("skip"), "{refusal}");
    let others = [
        SourceError::TooManyEntries { max: 1 },
        SourceError::FileTooLarge { path: "a".into(), bytes: 1 },
    ];
    assert!(others.iter().all(|it| SourceError::exceeds_limit(&it.to_string())));
    assert!(SourceError::exceeds_limit(&refusal));
    fs::remove_file(fixture.home.join(further)).unwrap();
    fixture.sync();
    fixture.assert_equal();
}
