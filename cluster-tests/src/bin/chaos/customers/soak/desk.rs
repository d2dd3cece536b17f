//! The access to the cluster and the notes that all threads of a soak share.

use std::{
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, atomic::AtomicU64},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Observer, Operator, Said};

use crate::customers::{
    run::Run,
    world::{World, lock},
};

/// Longest time until the cluster serves again, on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(180);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// An acknowledged task.
#[derive(Clone)]
pub struct Job {
    pub number: u64,
    /// Name of the task, like `office/00a1b2c3d4e5f400`.
    pub name: String,
}

pub struct Desk {
    pub api: Observer,
    /// A folder that all nodes share.
    pub shared: PathBuf,
    /// The last acknowledged version of the secret that `writes` replaces.
    pub version: AtomicU64,
    /// The time from which on all commands fail, so that a broken cluster cannot prolong a run.
    pub deadline: OnceLock<Instant>,
    /// Rises when a mishap begins and when it ends, so it is odd during a mishap.
    pub mishap_marks: AtomicU64,
    operator: Operator,
    pub world: Arc<World>,
    finished: Mutex<Vec<Job>>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    failures: Mutex<Vec<String>>,
}

#[derive(Debug)]
struct TimeIsUp;

impl fmt::Display for TimeIsUp {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the time of the run is up")
    }
}

/// Repeats an attempt until it succeeds, or returns the last error after [`PATIENCE`].
pub fn insist<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    insist_for(PATIENCE, attempt)
}

pub fn insist_for<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began: Instant = Instant::now();
    loop {
        match attempt() {
            Err(error) if !error.is::<TimeIsUp>() && began.elapsed() < limit => {
                thread::sleep(RETRY_PAUSE)
            }
            outcome => return outcome,
        }
    }
}

/// Counts from 1 until the time `end`, once in each `period`. Late rounds catch up.
pub fn rounds(period: Duration, end: Instant) -> impl Iterator<Item = u64> {
    let mut due: Instant = Instant::now();
    (1..).take_while(move |_| {
        thread::sleep(due.min(end).saturating_duration_since(Instant::now()));
        due += period;
        Instant::now() < end
    })
}

impl Desk {
    pub fn new(run: &Run) -> Self {
        Self {
            api: run.cluster.new_observer(),
            shared: run.cluster.shared(),
            version: AtomicU64::new(0),
            deadline: OnceLock::new(),
            mishap_marks: AtomicU64::new(0),
            operator: run.cluster.operator(),
            world: run.world.clone(),
            finished: Mutex::default(),
            counts: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    /// Runs a command of the operator, and returns its output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        self.run_with(args, "")
    }

    /// As [`Desk::run`], with `input` on the standard input.
    pub fn run_with(&self, args: &[&str], input: &str) -> Result<String> {
        ensure!(self.deadline.get().is_none_or(|it| Instant::now() < *it), TimeIsUp);
        let said: Said = self.operator.run(&[&["--connect-timeout", "2m"], args].concat(), input);
        ensure!(said.code == 0, "{} exits with {}: {}", args.join(" "), said.code, said.err.trim());
        Ok(said.out.trim().to_owned())
    }

    /// Returns the content of a file in an agent's HOME.
    pub fn read_home(&self, agent: &str, file: &str) -> Result<String> {
        self.run(&["agent", "exec", agent, "--", "sh", "-c", &format!("cat ~/{file}")])
    }

    /// Prints a line at once, and adds the line to the timeline.
    pub fn say(&self, line: &str) {
        self.world.note(line);
        eprintln!("{:7.1} s  {line}", self.world.now().as_secs_f64());
    }

    /// Notes an error as a broken promise.
    pub fn check(&self, subject: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            self.say(&format!("FAILED {subject}: {error:#}"));
            lock(&self.failures).push(format!("{subject}: {error:#}"));
        }
    }

    pub fn failure_count(&self) -> usize {
        lock(&self.failures).len()
    }

    pub fn count(&self, figure: &'static str, more: u64) {
        *lock(&self.counts).entry(figure).or_default() += more;
    }

    pub fn note_finished(&self, job: Job) {
        lock(&self.finished).push(job);
    }

    /// Returns the tasks whose success the cluster has reported so far.
    pub fn finished_tasks(&self) -> Vec<Job> {
        lock(&self.finished).clone()
    }

    /// Prints the counts, and returns the broken promises.
    pub fn print_verdict(&self) -> Vec<String> {
        println!("\n| work | count |\n|---|---|");
        lock(&self.counts).iter().for_each(|(figure, count)| println!("| {figure} | {count} |"));
        lock(&self.failures).clone()
    }
}
