//! No way of writing gets an acknowledgement before the copy has the write.
//!
//! A real process writes, as `writing_agent.py` describes. `FLEET_HISTORIES` sets the number of
//! random histories, and `FLEET_FIRST_HISTORY` the seed of the first.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fs,
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use rustix::fs::{major, minor, statfs};

use super::{
    fixture::{Contents, Fixture, contents},
    power_cuts::Disk,
};
use crate::{Freezer, Skip};

const HISTORIES: u64 = 60;
/// Number of histories that run at once, because each mostly waits for the clock or the disk.
const THREADS: usize = 4;
const FILES: [&str; 2] = ["a", "dir/b"];

/// The thread that writes. The main thread of a `last-thread` has exited.
const ACTORS: [&str; 4] = ["main-thread", "last-thread", "lone-thread", "child"];
/// The name by which the actor opens a file.
const ROUTES: [&str; 4] = ["own-name", "unlinked-name", "skipped-name", "tmpfile"];
const WAYS: [&str; 13] = [
    "pwrite",
    "pwrite-with-old-time",
    "truncate",
    "fallocate",
    "chmod",
    "splice",
    "sendfile",
    "copy_file_range",
    "io_submit",
    "brief-mapping",
    "lasting-mapping",
    "protected-mapping",
    "direct-io_submit",
];
/// Number of the last ways that need a disk, see the limits in `open_files.rs`.
const WAYS_ON_DISK: usize = 2;
/// The fate of the descriptor after a write. `send` leaves it in flight on a socket.
const AFTERWARDS: [&str; 3] = ["close", "keep", "send"];

/// The program that plays the agents of one history after another.
struct Program {
    process: Child,
    answers: BufReader<ChildStdout>,
}

impl Program {
    fn start() -> Self {
        let mut python = Command::new("python3");
        python.args(["-ISc", include_str!("writing_agent.py")]);
        let mut process = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { answers: BufReader::new(process.stdout.take().unwrap()), process }
    }

    /// Waits until the agent has followed an order, and returns the id of its process.
    fn order(&mut self, order: &str) -> u32 {
        self.process.stdin.as_ref().unwrap().write_all(format!("{order}\n").as_bytes()).unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        answer.trim().parse().unwrap_or_else(|_| panic!("the agent has failed at `{order}`"))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

/// An agent that stands still between two orders. It may write just before and after a freeze.
struct Agent<'a> {
    program: RefCell<&'a mut Program>,
    id: u32,
    before_freeze: Cell<Option<String>>,
    after_freeze: Cell<Option<String>>,
    /// All that has happened, for the report of a failure.
    story: RefCell<Vec<String>>,
}

impl<'a> Agent<'a> {
    fn begin(program: &'a mut Program, actor: &str, home: &Path) -> Self {
        let id: u32 = program.order(&format!("begin {actor} {}", home.display()));
        let (before_freeze, after_freeze) = Default::default();
        let story = RefCell::new(vec![actor.to_owned()]);
        Self { program: RefCell::new(program), id, before_freeze, after_freeze, story }
    }

    fn note(&self, event: &str) {
        self.story.borrow_mut().push(event.into());
    }

    fn order(&self, order: &str) {
        self.note(order);
        self.program.borrow_mut().order(order);
    }
}

impl Freezer for Agent<'_> {
    fn freeze(&self) -> io::Result<()> {
        if let Some(order) = self.before_freeze.take() {
            self.order(&order);
            let_clock_tick();
        }
        self.note("freeze");
        Ok(())
    }

    fn thaw(&self) {
        self.after_freeze.take().inspect(|order| self.order(order));
    }

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(vec![self.id])
    }
}

/// Waits until a round trusts the times of the files. Nothing can set those times.
fn let_clock_tick() {
    thread::sleep(Duration::from_millis(11));
}

/// Returns a fixture with a HOME in `directory`, and a copy in memory.
fn fixture_in(directory: &Path) -> Fixture {
    let mut fixture = Fixture::watched();
    fixture.home = directory.join("home");
    fixture.skip = Skip::new(&["tmp".into()]).unwrap();
    fixture.write("tmp/skipped", "");
    FILES.iter().for_each(|name| fixture.write(name, [b'0'; 8_192]));
    fixture
}

/// Does what a node does before it says `copied: true`. Returns the paths in which the copy differs
/// from HOME afterwards, and whether the node has made no round.
fn acknowledge(fixture: &mut Fixture, agent: &Agent<'_>) -> (Vec<String>, bool) {
    agent.order("complete");
    let is_unchanged: bool = fixture.index.verify(0);
    agent.note(if is_unchanged { "ACKNOWLEDGED without a round" } else { "ACKNOWLEDGED" });
    if !is_unchanged {
        fixture.is_awaited = true;
        fixture.sync_with(Some(agent));
    }
    fixture.store.complete_copy().unwrap();
    let (mut home, copy): (Contents, Contents) =
        (contents(&fixture.home), contents(&fixture.copy()));
    home.retain(|path, _| !path.starts_with(b"tmp"));
    let paths: BTreeSet<&Vec<u8>> = home.keys().chain(copy.keys()).collect();
    let differing = paths.into_iter().filter(|path| home.get(*path) != copy.get(*path));
    (differing.map(|path| String::from_utf8_lossy(path).into()).collect(), is_unchanged)
}

/// The few ways of writing that one history mixes, so that no other way hides a fault.
struct Habits {
    routes: Vec<&'static str>,
    ways: Vec<&'static str>,
    afterwards: Vec<&'static str>,
}

impl Habits {
    fn choose(random: &mut StdRng, home: &Path) -> Self {
        let is_in_memory: bool = statfs(home).unwrap().f_type == statfs("/dev/shm").unwrap().f_type;
        let ways: &[&str] = &WAYS[..WAYS.len() - if is_in_memory { WAYS_ON_DISK } else { 0 }];
        let mut some = |all: &[&'static str]| {
            let count: usize = random.random_range(1..=2);
            all.sample(random, count).copied().collect()
        };
        Self { routes: some(&ROUTES), ways: some(ways), afterwards: some(&AFTERWARDS) }
    }

    fn write(&self, random: &mut StdRng) -> String {
        let lists: [&[&str]; 4] = [&FILES, &self.routes, &self.ways, &self.afterwards];
        let words: [&str; 4] = lists.map(|list| *list.choose(random).unwrap());
        format!("{} {}", words.join(" "), random.random_range(1..100_000))
    }
}

/// Makes a round whose keeper is lost after this number of messages.
fn failing_round(fixture: &mut Fixture, agent: &Agent<'_>, mut messages: u32) {
    agent.note("failing round");
    let mut index = std::mem::take(&mut fixture.index);
    let mut send = |_| {
        messages = messages.checked_sub(1).ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(())
    };
    let round = fixture.source().sync(&mut index, Some(agent), &mut send);
    // A node forgets its index if the keeper has missed the end of a round.
    if round.is_ok_and(|it| it.changed) {
        fixture.base = 0;
    } else {
        fixture.index = index;
    }
}

/// Makes a round for which the agent does not wait, so that it goes on writing.
fn round_beside(fixture: &mut Fixture, agent: &Agent<'_>, habits: &Habits, random: &mut StdRng) {
    for hook in [&agent.before_freeze, &agent.after_freeze] {
        hook.set(random.random_bool(0.3).then(|| habits.write(random)));
    }
    fixture.is_awaited = random.random();
    if random.random_bool(0.15) {
        failing_round(fixture, agent, random.random_range(0..2));
    } else {
        agent.note("round");
        fixture.sync_with(Some(agent));
    }
    agent.before_freeze.take();
    agent.after_freeze.take();
}

#[derive(Debug, Default)]
struct Verdicts {
    all: AtomicU64,
    without_round: AtomicU64,
}

/// Plays one history, and returns its story if a verdict was wrong.
fn play(program: &mut Program, seed: u64, verdicts: &Verdicts) -> Option<String> {
    let random = &mut StdRng::seed_from_u64(seed);
    let directory = tempfile::tempdir().unwrap();
    let mut fixture: Fixture = fixture_in(directory.path());
    if random.random_bool(0.7) {
        fixture.watch_each_file(if random.random_bool(0.8) { usize::MAX } else { 1 });
    }
    let habits: Habits = Habits::choose(random, &fixture.home);
    let agent = Agent::begin(program, ACTORS.choose(random).unwrap(), &fixture.home);
    let mut differing: Vec<String> = Vec::new();
    for _ in 0..16 {
        if random.random_bool(0.6) {
            let_clock_tick();
        }
        match random.random_range(0..3) {
            0 => agent.order(&habits.write(random)),
            1 => round_beside(&mut fixture, &agent, &habits, random),
            _ => {
                let (paths, is_unchanged) = acknowledge(&mut fixture, &agent);
                verdicts.all.fetch_add(1, Relaxed);
                verdicts.without_round.fetch_add(is_unchanged.into(), Relaxed);
                differing = paths;
                if !differing.is_empty() {
                    break;
                }
                // The comparison has ended the watches of all files, and a round renews them.
                round_beside(&mut fixture, &agent, &habits, random);
            }
        }
    }
    agent.order("end");
    let story: String = agent.story.borrow().join("; ");
    (!differing.is_empty()).then(|| format!("history {seed}, {differing:?} differ: {story}"))
}

#[test]
fn the_copy_equals_home_at_each_acknowledgement() {
    let setting = |name: &str| std::env::var(name).ok().map(|it| it.parse::<u64>().unwrap());
    let first: u64 = setting("FLEET_FIRST_HISTORY").unwrap_or(0);
    let count: u64 = setting("FLEET_HISTORIES").unwrap_or(HISTORIES);
    let verdicts = Verdicts::default();
    let play_share = |share: u64| -> Vec<String> {
        let mut program: Program = Program::start();
        let seeds = (first + share..first + count).step_by(THREADS);
        seeds.filter_map(|seed| play(&mut program, seed, &verdicts)).collect()
    };
    let wrong: Vec<String> = thread::scope(|scope| {
        let threads: Vec<_> =
            (0..THREADS as u64).map(|share| scope.spawn(move || play_share(share))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    println!("{count} histories, {} with a wrong verdict: {verdicts:?}", wrong.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(verdicts.without_round.into_inner() >= count / 4, "the node trusts nothing");
}

/// Plays a history that few seeds find. It begins with a current copy, and ends with a verdict.
#[track_caller]
fn play_by_script(actor: &str, script: impl Fn(&mut Fixture, &Agent<'_>)) {
    for watches_max in [0, usize::MAX] {
        let directory = tempfile::tempdir().unwrap();
        let mut program: Program = Program::start();
        let mut fixture: Fixture = fixture_in(directory.path());
        fixture.watch_each_file(watches_max);
        let agent = Agent::begin(&mut program, actor, &fixture.home);
        let_clock_tick();
        fixture.sync_with(Some(&agent));
        script(&mut fixture, &agent);
        assert_eq!(acknowledge(&mut fixture, &agent).0, [""; 0], "{:?}", agent.story.borrow());
    }
}

#[test]
fn a_mapping_is_found_after_the_main_thread_has_exited_or_was_listed() {
    for actor in ["last-thread", "main-thread"] {
        play_by_script(actor, |fixture, agent| {
            agent.order("a own-name lasting-mapping close 2");
            let_clock_tick();
            // The page is still dirty, so this write leaves the times as they are.
            agent.after_freeze.set(Some("a own-name lasting-mapping close 4".into()));
            fixture.sync_with(Some(agent));
        });
    }
}

#[test]
fn a_mapping_that_ends_before_the_freeze_of_a_hurried_round_loses_no_write() {
    play_by_script("main-thread", |fixture, agent| {
        agent.order("a tmpfile lasting-mapping close 2");
        agent.order("dir/b own-name pwrite close 2");
        let_clock_tick();
        agent.before_freeze.set(Some("a own-name brief-mapping close 4".into()));
        fixture.is_awaited = true;
        fixture.sync_with(Some(agent));
    });
}

#[test]
fn a_round_that_fails_after_a_proof_forgets_no_write() {
    play_by_script("main-thread", |fixture, agent| {
        agent.order("a skipped-name chmod close 2");
        let_clock_tick();
        failing_round(fixture, agent, 1);
    });
}

/// Holds back the direct writes of one process to one disk, until this value is dropped.
struct Throttle {
    group: PathBuf,
    process: u32,
    /// The file with the limit, and the line that lifts the limit.
    release: (PathBuf, String),
}

impl Throttle {
    fn new(process: u32, disk: &Disk) -> Self {
        let device: u64 = fs::metadata(disk.root()).unwrap().dev();
        let (root, file, held, free) = if Path::new("/sys/fs/cgroup/blkio").exists() {
            ("/sys/fs/cgroup/blkio", "blkio.throttle.write_bps_device", "2", "0")
        } else {
            ("/sys/fs/cgroup", "io.max", "wbps=2", "wbps=max")
        };
        let group: PathBuf = Path::new(root).join(format!("fleet-home-test-{process}"));
        let line = |limit: &str| format!("{}:{} {limit}", major(device), minor(device));
        fs::create_dir(&group).unwrap();
        let throttle = Self { release: (group.join(file), line(free)), group, process };
        fs::write(&throttle.release.0, line(held)).unwrap();
        fs::write(throttle.group.join("cgroup.procs"), process.to_string()).unwrap();
        throttle
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        let _ = fs::write(&self.release.0, &self.release.1);
        let _ = fs::write(self.group.with_file_name("cgroup.procs"), self.process.to_string());
        let _ = fs::remove_dir(&self.group);
    }
}

#[test]
#[ignore = "needs root"]
fn a_direct_write_that_outlasts_a_round_reaches_the_copy() {
    for afterwards in AFTERWARDS {
        let disk = Disk::new("ext4");
        let mut program: Program = Program::start();
        let mut fixture: Fixture = fixture_in(&disk.root());
        fixture.watch_each_file(usize::MAX);
        let agent = Agent::begin(&mut program, "main-thread", &fixture.home);
        // The throttle must hold back no read or journal of the file system.
        agent.order("a own-name direct-io_submit keep 2");
        acknowledge(&mut fixture, &agent);

        let throttle = Throttle::new(agent.id, &disk);
        agent.order(&format!("a own-name direct-io_submit {afterwards} 4"));
        for _ in 0..2 {
            let_clock_tick();
            fixture.sync_with(Some(&agent));
        }
        assert!(fs::read(fixture.home.join("a")).unwrap().starts_with(b"       2"), "in flight");
        drop(throttle);
        assert_eq!(acknowledge(&mut fixture, &agent).0, [""; 0], "{afterwards}");
        agent.order("end");
    }
}
