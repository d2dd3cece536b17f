//! Measures what the copies of HOMEs cost: large HOMEs of busy agents, and many stopped agents.

use std::{
    fs,
    path::Path,
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use cluster_tests::{Cluster, host_of, until, use_binary};
use nix::{time::clock_getcpuclockid, unistd::Pid};

use crate::scale::Scale;

/// Duration of a measurement, and of the one without agents.
const MEASURED: Duration = Duration::from_secs(60);
const IDLE: Duration = Duration::from_secs(10);
/// Time for the pause that follows the first copy.
const SETTLING: Duration = Duration::from_secs(25);
/// Pause between two looks at the freezes and at the copy. Freezes within it count as one.
const LOOK: Duration = Duration::from_millis(100);
/// Longest time until a HOME is filled or copied, in seconds.
const FILLING: u64 = 1_200;
const NODES: u32 = 3;

/// Agent that fills its HOME once, and then commits to a database and replaces a file, ten times a
/// second.
const WRITER: &str = r"
import os, sqlite3, sys, time
shared, files, megabytes, journal = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
is_new = not os.path.exists('db')
db = sqlite3.connect('db', isolation_level=None)
if is_new:
    for number in range(files):
        os.makedirs(f'modules/{number // 10}', exist_ok=True)
        with open(f'modules/{number // 10}/{number}', 'wb') as file:
            file.write(os.urandom(3000))
    db.execute('create table t(v blob)')
    for _ in range(megabytes):
        db.execute('insert into t values(?)', (os.urandom(1000000),))
db.execute(f'pragma journal_mode={journal}')
open(shared + '/filled', 'w').close()
while True:
    db.execute('insert into t values(?)', (os.urandom(2000),))
    with open('state.new', 'w') as state:
        state.write(str(time.time()))
    os.rename('state.new', 'state')
    time.sleep(0.1)
";

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Row {
    /// A writer beside 50,000 files
    Files,
    /// A writer beside 500,000 files
    ManyFiles,
    /// A busy SQLite file of 1 GB with a write-ahead log
    Wal,
    /// A busy SQLite file of 1 GB with a rollback journal
    Rollback,
    /// 3,000 stopped agents
    Stopped,
}

/// Prints the chosen rows; all rows if none is chosen.
pub(crate) fn run(binary: &Path, rows: &[Row], scale: Scale) -> Result<()> {
    let haste: u32 = scale.pick(1, 30);
    let size = |full: u32| scale.pick(full, full / 1_000);
    use_binary(binary);
    println!("\ncopies of HOMEs on three nodes, over {} s\n", (MEASURED / haste).as_secs());
    println!(
        "| HOME | freezes | median ms | longest ms | % of a core | % without agents \
         | oldest copy s | move s |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for row in if rows.is_empty() { Row::value_variants() } else { rows } {
        let mut cluster = Cluster::formed(NODES, "default");
        cluster.ok(&["placement", "set", "--rebalance", "false"]);
        cluster.ok(&["fleet", "create", "f"]);
        let daemons: Vec<u32> = (1..=NODES).map(|number| cluster.daemon_pid(number)).collect();
        let idle = load(&daemons, IDLE / haste, || Ok(()))?;
        let bench = Bench { cluster, daemons, idle, haste };
        match row {
            Row::Files => bench.writer(size(50_000), 0, "wal")?,
            Row::ManyFiles => bench.writer(size(500_000), 0, "wal")?,
            Row::Wal => bench.writer(0, size(1_000), "wal")?,
            Row::Rollback => bench.writer(0, size(1_000), "delete")?,
            Row::Stopped => bench.stopped(size(3_000))?,
        }
    }
    Ok(())
}

/// Calls `look` again and again for some time. Returns the processor time that `daemons` have used
/// meanwhile, in percent of a core.
pub(crate) fn load(
    daemons: &[u32],
    time: Duration,
    mut look: impl FnMut() -> Result<()>,
) -> Result<f64> {
    // The clock of a process also counts the threads that have ended.
    let used = || -> Result<Duration> {
        let of = |pid: &u32| -> Result<Duration> {
            Ok(clock_getcpuclockid(Pid::from_raw(i32::try_from(*pid)?))?.now()?.into())
        };
        daemons.iter().map(of).sum::<Result<Duration>>()
    };
    let (before, began) = (used()?, Instant::now());
    while began.elapsed() < time {
        look()?;
        sleep(LOOK);
    }
    Ok((used()? - before).div_duration_f64(began.elapsed()) * 100.0)
}

struct Bench {
    cluster: Cluster,
    daemons: Vec<u32>,
    /// Processor time of the daemons without agents, in percent of a core.
    idle: f64,
    /// Divisor of all waits.
    haste: u32,
}

impl Bench {
    fn writer(&self, files: u32, megabytes: u32, journal: &str) -> Result<()> {
        let name: String = match files {
            0 => format!("SQLite of {megabytes} MB, journal mode {journal}"),
            _ => format!("{files} files"),
        };
        let arguments: [&str; 3] = [&files.to_string(), &megabytes.to_string(), journal];
        let (cluster, shared) = (&self.cluster, self.cluster.shared());
        let create = ["agent", "create", "f/a", "--runtime", "exec", "--", "python3", "-c", WRITER];
        cluster.ok(&[&create[..], &[&shared.display().to_string()], &arguments].concat());
        until(FILLING, "a full HOME", || shared.join("filled").exists().then_some(()));
        let filled = SystemTime::now();
        let keeper = until(FILLING, "a full copy", || {
            (1..=NODES).find(|node| self.synced(*node).is_ok_and(|synced| synced > filled))
        });
        sleep(SETTLING / self.haste);
        let node = host_of(&cluster.agent("f/a"));
        let (mut frozen, mut freezes, mut oldest) = (self.frozen(node), Vec::new(), Duration::ZERO);
        let used = load(&self.daemons, MEASURED / self.haste, || {
            let before = std::mem::replace(&mut frozen, self.frozen(node));
            freezes.extend(frozen.zip(before).map(|(now, was)| now - was).filter(|ms| *ms > 0.0));
            oldest = oldest.max(self.synced(keeper)?.elapsed()?);
            Ok(())
        })?;
        let began = Instant::now();
        cluster.ok(&["agent", "move", "f/a", &format!("n{keeper}")]);
        println!(
            "| {name} | {} | {:.1} | {:.1} | {used:.1} | {:.1} | {:.1} | {:.1} |",
            freezes.len(),
            crate::median(freezes.clone()),
            freezes.iter().copied().fold(f64::NAN, f64::max),
            self.idle,
            oldest.as_secs_f64(),
            began.elapsed().as_secs_f64(),
        );
        Ok(())
    }

    /// Returns the time at which the copy on a node was equal to HOME. The API has only the age of
    /// the leader's last report.
    fn synced(&self, node: u32) -> Result<SystemTime> {
        let label = self.cluster.folder(node, "fleets").join(".homes/f/a/copy.json");
        Ok(fs::metadata(label)?.modified()?)
    }

    /// Returns the total time for which the agent has been frozen, in milliseconds; none before
    /// Linux 6.18. While the agent is frozen, this waits for the thaw.
    fn frozen(&self, node: u32) -> Option<f64> {
        let path = self.cluster.agent_group(node, "f.a").join("cgroup.stat.local");
        let read = || {
            let stat = fs::read_to_string(&path).ok()?;
            stat.lines().find_map(|line| line.strip_prefix("frozen_usec "))?.parse::<u32>().ok()
        };
        loop {
            let first = read()?;
            sleep(Duration::from_millis(1));
            if read()? == first {
                return Some(f64::from(first) / 1_000.0);
            }
        }
    }

    fn stopped(&self, count: u32) -> Result<()> {
        let manifest = self.cluster.shared().join("stopped.yaml");
        fs::write(&manifest, STOPPED.replace("COUNT", &count.to_string()))?;
        self.cluster.ok(&["apply", "-f", &manifest.display().to_string()]);
        let oldest_ms = || {
            let list = self.cluster.json(&["agent", "list"]);
            let age = |agent: &serde_json::Value| {
                let copy = agent["homeCopies"].get(0)?;
                copy["ageMs"].as_str().unwrap_or("0").parse::<u32>().ok()
            };
            let ages: Option<Vec<u32>> = list["agents"].as_array()?.iter().map(age).collect();
            ages?.into_iter().max()
        };
        until(FILLING, "all copies", || {
            sleep(IDLE / self.haste);
            oldest_ms()
        });
        sleep(SETTLING / self.haste);
        let used = load(&self.daemons, MEASURED / self.haste, || Ok(()))?;
        let oldest = f64::from(oldest_ms().context("a copy is gone")?) / 1_000.0;
        println!("| {count} stopped agents | | | | {used:.1} | {:.1} | {oldest:.1} | |", self.idle);
        Ok(())
    }
}

/// Manifest of the stopped agents.
const STOPPED: &str = "
fleets:
  f:
    agents:
      s: {runtime: exec, count: COUNT, ports: 1, stopped: true, command: [sleep, infinity]}
";
