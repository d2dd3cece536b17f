//! Faults that aim at HOMEs, with agents that commit to SQLite.
//!
//! The run fails if an agent starts with a damaged database, if an agent lacks more work than the
//! cluster's events state, or if the cluster forgets a write that it has acknowledged. One
//! agent writes without end, and no other agent may lack room. `target.rs` judges the backups, and
//! `disaster.rs` ends the run.

use std::{
    fs,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Operator, Said, until};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use crate::{
    args::Args,
    common::{HEALING, print_counts},
    disaster, losses,
    target::{self, Target},
    torment::{Fault, HOSTS, TO_CREATE_AGAIN, torment},
};

const FAULTS: [Fault; 12] = [
    Fault::LoseObject,
    Fault::FillTarget,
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
/// Pause between two visits of the operator.
const VISIT_PAUSE: Duration = Duration::from_secs(1);
/// Most faults between two sound backups. The faults then pause, because few backups succeed while
/// nodes fail.
const FAULTS_BETWEEN_BACKUPS: u32 = 25;
/// Pause between two backups.
const BACKUP_PAUSE: Duration = Duration::from_secs(8);
/// Events state a loss in tenths of a second.
const ROUNDING_S: f64 = 0.1;

/// The agent. Its argument is the folder of the logs that `losses` reads.
const WRITER: &str = r#"
import os, sqlite3, sys, time
log = os.open(f"{sys.argv[1]}/{os.environ['FLEET_AGENT']}.log", os.O_WRONLY | os.O_APPEND)
def report(kind, error, trace):
    if "disk is full" in str(error) or "No space" in str(error):
        with open(f"{sys.argv[1]}/no-room", "a") as file:
            print(os.environ["FLEET_AGENT"], "lacked room at", time.time(), file=file)
sys.excepthook = report
if not os.path.exists("keepsake"):
    with open("keepsake", "wb", buffering=0) as file:
        file.write(os.urandom(200_000))
        os.fsync(file.fileno())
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

/// The agent that writes without end, 4 MB a second.
const HOG: &str = "hog/hog";
const HOG_SCRIPT: &str = "while sleep 0.5; do head -c 2M /dev/urandom > $(date +%s%N); done";

/// An operator who writes to the cluster all the time, and accepts every loss that it asks about.
struct Duty {
    operator: Operator,
    logs: String,
    agents: u32,
    /// Number of agents that were created again.
    created_again: u32,
    /// Number of times that a node has parked the agent that writes without end.
    parked_hogs: u32,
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

    /// Creates the agent that writes without end, and purges the agent once its node has parked it.
    fn tend_hog(&mut self) {
        let said: Said = self.run(&["agent", "get", HOG, "-o", "json"]);
        if said.code != 0 {
            let create: &[&str] = &["agent", "create", HOG, "--runtime", "exec", "--no-wait"];
            self.run(&[create, &["--allow-overcommit", "--", "sh", "-c", HOG_SCRIPT]].concat());
        } else if said.out.contains("STATE_CRASH_LOOPING") {
            let purged: Said = self.run(&["agent", "delete", HOG, "--purge", "--no-wait"]);
            self.parked_hogs += u32::from(purged.code == 0);
        } else {
            self.run(&["agent", "home", "accept", "--fleet", "hog"]);
        }
    }

    fn visit(&mut self, number: u32) {
        let fleet = format!("written-{number}");
        if self.run(&["fleet", "create", &fleet]).code == 0 {
            self.acknowledged.push(fleet);
        }
        // Most agents wait for a node that returns in seconds, and should get their newest HOME.
        if number.is_multiple_of(15) {
            self.run(&["agent", "home", "accept", "--fleet", "f"]);
            self.tend_hog();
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
    faults.extend(fs::read_to_string(cluster.shared().join("no-room"))?.lines().map(String::from));
    println!("\nthe agent that writes without end was parked {} times", duty.parked_hogs);
    println!(
        "{starts} starts, {} of them with a loss, of at most {:.1} s; {} acknowledged writes; {} faults",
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

/// Creates the agents, and waits until each agent has a copy.
fn populate(cluster: &Cluster, agents: u32) -> Result<Duty> {
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["fleet", "create", "hog"]);
    let duty: Duty = Duty {
        operator: cluster.operator(),
        logs: cluster.shared().to_string_lossy().into_owned(),
        agents,
        created_again: 0,
        parked_hogs: 0,
        acknowledged: Vec::new(),
    };
    for name in (1..=agents).map(|number| format!("a{number}.log")).chain(["no-room".into()]) {
        let log: String = format!("{}/{name}", duty.logs);
        fs::write(&log, "")?;
        // An agent that is created again has another uid.
        fs::set_permissions(log, std::os::unix::fs::PermissionsExt::from_mode(0o666))?;
    }
    for number in 1..=agents {
        ensure!(duty.create(number), "f/a{number} was not created");
    }
    for number in 1..=agents {
        let agent = format!("f/a{number}");
        until(HEALING, "a first copy", || cluster.agent(&agent)["homeCopies"].get(0).cloned());
    }
    Ok(duty)
}

/// Calls `work` with a rising number after each pause, until the returned sender is dropped.
fn repeat<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    pause: Duration,
    work: impl FnMut(u32) + Send + 'scope,
) -> mpsc::Sender<()> {
    let (on_duty, off_duty) = mpsc::channel::<()>();
    let goes_on = move |_: &u32| off_duty.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
    scope.spawn(move || (1..).take_while(goes_on).for_each(work));
    on_duty
}

/// Runs the faults, and checks what the agents and the cluster have kept.
pub fn run(args: &Args, rng: &mut ChaCha8Rng) -> Result<()> {
    let (profile, _) = args.profile.of_cluster();
    let hosts: Cluster = Cluster::hosts(HOSTS).plant(args.mutant()).on_disks();
    target::mount(&hosts)?;
    let mut cluster: Cluster = hosts.form(HOSTS, profile);
    let mut duty: Duty = populate(&cluster, args.agents)?;
    let mut target: Target = Target::set(&cluster, ChaCha8Rng::from_rng(rng));
    duty.tend_hog();
    let is_backed_up: AtomicBool = AtomicBool::new(false);
    let mut backup_due: u32 = FAULTS_BETWEEN_BACKUPS;
    let mut paused: Option<Instant> = None;
    let awaits_backup = |faults: u32| {
        let is_in_vain: bool = paused.is_some_and(|since| since.elapsed().as_secs() > HEALING);
        if is_backed_up.swap(false, Ordering::Relaxed) || is_in_vain {
            backup_due = faults + FAULTS_BETWEEN_BACKUPS;
        }
        paused = (faults >= backup_due).then(|| paused.unwrap_or_else(Instant::now));
        paused.is_some()
    };
    let back_up = |_: u32| match target.back_up() {
        Ok(()) => is_backed_up.store(true, Ordering::Relaxed),
        Err(error) => eprintln!("a backup failed: {:.600}", error.to_string().replace('\n', " ")),
    };
    let counts = thread::scope(|scope| {
        // The operators leave when the senders are dropped, also by a panic.
        let _visits: mpsc::Sender<()> = repeat(scope, VISIT_PAUSE, |number| duty.visit(number));
        let _backups: mpsc::Sender<()> = repeat(scope, BACKUP_PAUSE, back_up);
        torment(&mut cluster, rng, &FAULTS, args, awaits_backup)
    })?;
    cluster.wait_active(HOSTS);
    // The operator may have purged the agent just now.
    cluster.cli(&["agent", "delete", HOG, "--purge"]);
    until(HEALING, "all agents ready", || {
        duty.run(&["agent", "home", "accept", "--fleet", "f"]);
        let ready = duty.run(&["agent", "list", "-o", "json"]).out.matches("STATE_READY").count();
        (ready == args.agents as usize).then_some(())
    });
    print_counts(&counts);
    let judged: Result<()> = judge(&cluster, &duty);
    let agents: Vec<String> = (1..=args.agents).map(|number| format!("f/a{number}")).collect();
    let restored: Result<()> = disaster::strike(&mut cluster, &mut target, &agents);
    let mut faults: Vec<String> = target.unreadable;
    faults.extend([judged.err(), restored.err()].iter().flatten().map(|it| format!("{it:#}")));
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}
