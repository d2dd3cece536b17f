//! Faults that aim at HOMEs, with agents that commit to SQLite.
//!
//! The run fails if an agent starts with a damaged database, if an agent lacks more work than the
//! cluster's events state, or if the cluster forgets a write that it has acknowledged.

use std::{
    fs,
    sync::{
        atomic::{AtomicU32, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Operator, Said, until};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use crate::{Args, Fault, HEALING, HOSTS, losses, print_counts, torment};

const FAULTS: [Fault; 10] = [
    Fault::CutPower,
    Fault::CutPower,
    Fault::CutPower,
    Fault::CutAllPower,
    Fault::EmptyDisk,
    Fault::CreateAgain,
    Fault::CreateAgain,
    Fault::KillDaemon,
    Fault::Cut,
    Fault::Part,
];
/// Shortest time between two emptied disks. An agent that loses its HOME and its only copy must
/// start empty, which would leave nothing to check.
pub const EMPTYING_PAUSE: Duration = Duration::from_secs(60);
/// Pause between two visits of the operator.
const VISIT_PAUSE: Duration = Duration::from_secs(1);
/// Events state a loss in tenths of a second.
const ROUNDING_S: f64 = 0.1;

/// The agent. Its argument is the folder of the logs that `losses` reads.
const WRITER: &str = r#"
import os, sqlite3, sys, time
log = os.open(f"{sys.argv[1]}/{os.environ['FLEET_AGENT']}.log", os.O_WRONLY | os.O_APPEND)
try:
    db = sqlite3.connect("memory.sqlite", isolation_level=None)
    db.execute("PRAGMA journal_mode = WAL")
    db.execute("PRAGMA synchronous = FULL")
    db.execute("CREATE TABLE IF NOT EXISTS commits (at REAL PRIMARY KEY)")
    verdict = db.execute("PRAGMA integrity_check").fetchone()[0].split()[0]
    found = db.execute("SELECT coalesce(max(at), 0) FROM commits").fetchone()[0]
except sqlite3.DatabaseError:
    verdict, found = "unreadable", 0
os.write(log, f"start {time.time()} {found} {verdict}\n".encode())
while True:
    now = time.time()
    db.execute("INSERT INTO commits VALUES (?)", (now,))
    os.write(log, f"commit {now}\n".encode())
    time.sleep(0.2)
"#;

/// Number of agents that the operator has yet to delete and create again.
static TO_CREATE_AGAIN: AtomicU32 = AtomicU32::new(0);

/// Lets the operator delete an agent and create it again, as soon as the cluster allows.
pub fn ask_to_create_again() {
    TO_CREATE_AGAIN.fetch_add(1, Ordering::Relaxed);
}

/// An operator who writes to the cluster all the time, and accepts every loss that it asks about.
struct Duty {
    operator: Operator,
    logs: String,
    agents: u32,
    /// Number of agents that were created again.
    created_again: u32,
    /// Fleets whose creation the cluster has acknowledged.
    acknowledged: Vec<String>,
}

impl Duty {
    fn run(&self, args: &[&str]) -> Said {
        self.operator.run(&[&["--connect-timeout", "2"], args].concat(), "")
    }

    /// Creates an agent, and returns whether the cluster has answered that the agent exists.
    fn create(&self, number: u32) -> bool {
        let name = format!("f/a{number}");
        let rule = if number.is_multiple_of(3) { "exact" } else { "follow" };
        let create = ["agent", "create", &name, "--runtime", "exec", "--home", rule, "--no-wait"];
        let command = ["--allow-overcommit", "--", "/usr/bin/python3", "-c", WRITER, &self.logs];
        self.run(&[&create[..], &command].concat()).code == 0
    }

    fn create_again(&mut self) {
        let number = self.created_again % self.agents + 1;
        let name = format!("f/a{number}");
        let uid = || {
            let said = self.run(&["agent", "get", &name, "-o", "json"]);
            serde_json::from_str::<Value>(&said.out).ok()?["agent"]["uid"].as_u64()
        };
        let before = until(HEALING, &format!("an answer about {name}"), uid);
        // A call that fails may have taken effect, so each step begins with a look.
        until(HEALING, &format!("{name} created again"), || match uid() {
            Some(uid) if uid != before => Some(()),
            Some(_) => {
                self.run(&["agent", "delete", &name, "--no-wait"]);
                None
            }
            None => {
                self.create(number);
                None
            }
        });
        self.created_again += 1;
    }

    fn visit(&mut self, number: u32) {
        let fleet = format!("written-{number}");
        if self.run(&["fleet", "create", &fleet]).code == 0 {
            self.acknowledged.push(fleet);
        }
        // Most agents wait for a node that returns in seconds, and should get their newest HOME.
        if number.is_multiple_of(15) {
            self.run(&["agent", "home", "accept", "--fleet", "f"]);
        }
        if self.created_again < TO_CREATE_AGAIN.load(Ordering::Relaxed) {
            self.create_again();
        }
    }
}

/// Returns the time of an event, in seconds since 1970.
fn time_of(event: &Value) -> Option<f64> {
    let time: prost_types::Timestamp = event["eventTime"].as_str()?.parse().ok()?;
    Some(time.seconds as f64 + f64::from(time.nanos) / 1e9)
}

/// Returns the losses that the events of an agent state, each with its time.
fn stated_losses(cluster: &Cluster, agent: &str) -> Vec<(f64, f64)> {
    let events = cluster.json(&["events", "--agent", agent, "--since", "30d"]);
    let stated = |event: &Value| {
        let message = event["message"].as_str()?;
        if message.ends_with("may be much newer") {
            return Some((time_of(event)?, f64::INFINITY));
        }
        let (_, loss) = message.split_once("may be up to ")?;
        Some((time_of(event)?, loss.split_once(" s newer")?.0.parse().ok()?))
    };
    events["events"].as_array().into_iter().flatten().filter_map(stated).collect()
}

/// Compares the starts of all agents with the events, and prints the totals.
fn judge(cluster: &Cluster, duty: &Duty) -> Result<()> {
    let mut starts = 0;
    let mut losses = Vec::new();
    let mut faults = Vec::new();
    for number in 1..=duty.agents {
        let agent = format!("f/a{number}");
        let stated = stated_losses(cluster, &agent);
        for start in losses::starts(&fs::read_to_string(format!("{}/a{number}.log", duty.logs))?) {
            let since = stated.iter().filter(|(at, _)| (start.last_commit..=start.at).contains(at));
            let most = since.map(|(_, loss)| *loss).reduce(f64::max);
            let is_stated = |lost: f64| most.is_some_and(|most| lost <= most + ROUNDING_S);
            if !start.is_sound || !start.lost.is_none_or(is_stated) {
                faults.push(format!("{agent}: {start:?}, stated loss: {most:?}"));
            }
            starts += 1;
            losses.extend(start.lost);
        }
    }
    let fleets = cluster.ok(&["fleet", "list"]);
    let is_listed = |name: &&String| fleets.split_whitespace().any(|word| word == *name);
    let forgotten = duty.acknowledged.iter().filter(|name| !is_listed(name));
    faults.extend(forgotten.map(|name| format!("the fleet {name} is forgotten")));
    println!(
        "\n{starts} starts, {} of them with a loss, of at most {:.1} s; {} acknowledged writes; {} faults",
        losses.len(),
        losses.iter().copied().fold(0.0, f64::max),
        duty.acknowledged.len(),
        faults.len()
    );
    if !faults.is_empty() {
        println!("{}", cluster.ok(&["events", "--since", "30d"]));
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

/// Runs the faults, and checks what the agents and the cluster have kept.
pub fn run(args: &Args, rng: &mut ChaCha8Rng, mutant: Option<&'static str>) -> Result<()> {
    let (profile, _) = args.profile.of_cluster();
    let mut cluster = Cluster::hosts(HOSTS).plant(mutant).on_disks().form(HOSTS, profile);
    cluster.ok(&["fleet", "create", "f"]);
    let logs = cluster.shared().to_string_lossy().into_owned();
    let operator = cluster.operator();
    let mut duty =
        Duty { operator, logs, agents: args.agents, created_again: 0, acknowledged: Vec::new() };
    for number in 1..=args.agents {
        let log = format!("{}/a{number}.log", duty.logs);
        fs::write(&log, "")?;
        // An agent that is created again has another uid.
        fs::set_permissions(log, std::os::unix::fs::PermissionsExt::from_mode(0o666))?;
        ensure!(duty.create(number), "f/a{number} was not created");
    }
    for number in 1..=args.agents {
        let agent = format!("f/a{number}");
        until(HEALING, "a first copy", || cluster.agent(&agent)["homeCopies"].get(0).cloned());
    }
    let counts = thread::scope(|scope| {
        // The operator leaves when the sender is dropped, also by a panic.
        let (_on_duty, off_duty) = mpsc::channel::<()>();
        let duty = &mut duty;
        scope.spawn(move || {
            let goes_on =
                |_: &u32| off_duty.recv_timeout(VISIT_PAUSE) == Err(RecvTimeoutError::Timeout);
            (1..).take_while(goes_on).for_each(|number| duty.visit(number));
        });
        torment(&mut cluster, rng, &FAULTS, args)
    })?;
    cluster.wait_active(HOSTS);
    until(HEALING, "all agents ready", || {
        duty.run(&["agent", "home", "accept", "--fleet", "f"]);
        let ready = duty.run(&["agent", "list", "-o", "json"]).out.matches("STATE_READY").count();
        (ready == args.agents as usize).then_some(())
    });
    print_counts(&counts);
    judge(&cluster, &duty)
}
