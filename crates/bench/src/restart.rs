//! Upgrades a node under load: replaces all programs and kills the daemon. Measures how many agents
//! restart and how long the new daemon takes to adopt them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, until};
use serde_json::Value;

use crate::scale::Scale;

/// Longest time until all agents run, in seconds.
const STARTING: u64 = 600;

/// Limit for a guard's memory, all of which is locked, in KiB.
const GUARD_KIB_MAX: f64 = 4_096.0;
/// Limit for the time to adopt up to a thousand agents, in milliseconds.
const ADOPTED_MS_MAX: f64 = 1_000.0;
/// Limit for the daemon's memory per agent, in KiB.
const KIB_MAX: f64 = 50.0;
/// Limit for the processor time that the daemon and its guards use while nothing happens, in
/// percent of a core.
const IDLE_MAX: f64 = 2.0;

/// Duration of the idle measurement.
const IDLE: Duration = Duration::from_secs(20);

/// Returns the pids of all ready agents, by agent name.
fn ready(cluster: &Cluster) -> BTreeMap<String, u64> {
    let said = cluster.cli(&["agent", "list", "-o", "json", "--connect-timeout", "5"]);
    let list: Value = serde_json::from_str(&said.out).unwrap_or_default();
    let agents = list["agents"].as_array().cloned().unwrap_or_default();
    let ready = agents.into_iter().filter(|agent| agent["state"] == "STATE_READY");
    ready
        .filter_map(|agent| Some((agent["name"].as_str()?.to_owned(), agent["pid"].as_u64()?)))
        .collect()
}

/// Copies the programs next to `binary` into `directory`, and replaces existing ones as an upgrade
/// does.
fn install(binary: &Path, directory: &Path) -> Result<PathBuf> {
    for name in ["cluster", "guard", "init", "launch", "runner", "knowledge"] {
        let program: &str = &format!("fleet-{name}");
        let new = directory.join("new");
        fs::copy(binary.with_file_name(program), &new)?;
        fs::rename(new, directory.join(program))?;
    }
    Ok(directory.join("fleet-cluster"))
}

/// Returns the total memory of some processes in KiB. `name` is the field of
/// `/proc/PID/smaps_rollup`.
fn memory_kib(pids: &[u32], name: &str) -> f64 {
    let of = |pid: &u32| {
        let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        let line = rollup.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().trim_end_matches(" kB").trim().parse::<f64>().ok()
    };
    pids.iter().filter_map(of).sum()
}

/// Processor time of each thread, in seconds.
pub(crate) type Used = BTreeMap<PathBuf, f64>;

/// Returns the processor time that the threads of some processes have used so far.
///
/// `/proc/PID/stat` is not exact enough, because it samples at the clock tick. A thread that is
/// woken by timers runs either at every tick or at none.
pub(crate) fn cpu_used(pids: &[u32]) -> Result<Used> {
    let mut used = Used::new();
    for pid in pids {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?.path();
            // The first number is in nanoseconds, see proc_pid_schedstat(5). The file is missing if
            // the thread has just ended.
            let stat = fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
            let first = stat.split_whitespace().next().and_then(|first| first.parse::<f64>().ok());
            used.insert(thread, first.unwrap_or(0.0) / 1e9);
        }
    }
    Ok(used)
}

/// Returns the processor time that the existing threads have used since `before`, in seconds.
pub(crate) fn cpu_seconds(pids: &[u32], before: &Used) -> Result<f64> {
    let since = |(thread, now): (&PathBuf, &f64)| now - before.get(thread).unwrap_or(&0.0);
    Ok(cpu_used(pids)?.iter().map(since).sum())
}

/// Returns the milliseconds from the first line of `log` to the last line that contains `what`.
fn between(log: &str, what: &str) -> Result<f64> {
    let stamp = |line: &str| -> Option<f64> {
        let line: Value = serde_json::from_str(line).ok()?;
        let time = line["timestamp"].as_str()?.split('T').nth(1)?.trim_end_matches('Z').to_owned();
        let parts: Vec<f64> = time.split(':').filter_map(|part| part.parse().ok()).collect();
        Some((parts.first()? * 60.0 + parts.get(1)?) * 60.0 + parts.get(2)?)
    };
    let first = log.lines().find_map(stamp).context("an empty log")?;
    let last = log.lines().rev().find(|line| line.contains(what)).and_then(stamp);
    Ok((last.context("nothing adopted")? - first) * 1_000.0)
}

pub(crate) fn run(binary: &Path, agents: u32, scale: Scale) -> Result<()> {
    println!(
        "\nall programs replaced and the daemon restarted, with {agents} agents on one node\n"
    );
    println!(
        "| agents | restarted | all adopted after ms | daemon KiB an agent | a guard KiB \
         | idle % of a core |"
    );
    println!("|---|---|---|---|---|---|");
    let installed = crate::temporary_folder()?;
    cluster_tests::use_binary(&install(binary, installed.path())?);
    let mut cluster = Cluster::formed(1, "default");
    cluster.ok(&["fleet", "create", "f"]);
    let empty = memory_kib(&[cluster.daemon_pid(1)], "Pss:");
    for number in 0..agents {
        let name = format!("f/a{number}");
        let create = ["agent", "create", &name, "--runtime", "exec", "--ports", "1", "--no-wait"];
        cluster.ok(&[&create[..], &["--", "/bin/sleep", "infinity"]].concat());
    }
    let before = until(STARTING, "every agent ready", || {
        let ready = ready(&cluster);
        (ready.len() == agents as usize).then_some(ready)
    });
    let each = (memory_kib(&[cluster.daemon_pid(1)], "Pss:") - empty) / f64::from(agents);
    let mut pids = cluster.guard_pids(1);
    let guard = pids.iter().map(|pid| memory_kib(&[*pid], "Rss:")).fold(0.0, f64::max);
    ensure!(scale.passes(guard <= GUARD_KIB_MAX), "a guard uses {guard} KiB");
    pids.push(cluster.daemon_pid(1));
    let before_idle = cpu_used(&pids)?;
    let pause: Duration = scale.pick(IDLE, Duration::from_secs(1));
    sleep(pause);
    let idle = cpu_seconds(&pids, &before_idle)? / pause.as_secs_f64() * 100.0;
    let old = cluster.log(1).len();
    install(binary, installed.path())?;
    cluster.signal_guards(1, "HUP");
    cluster.end(1, "KILL");
    cluster.start(1);
    let after = until(60, "every agent ready again", || {
        let ready = ready(&cluster);
        (ready.len() == agents as usize).then_some(ready)
    });
    let restarted = before.iter().filter(|(name, pid)| after.get(*name) != Some(*pid)).count();
    let took = between(&cluster.log(1)[old..], "\"adopted\"")?;
    println!("| {agents} | {restarted} | {took:.0} | {each:.0} | {guard:.0} | {idle:.1} |");
    ensure!(restarted == 0, "agents restarted");
    ensure!(
        scale.passes(took < ADOPTED_MS_MAX && each <= KIB_MAX && idle <= IDLE_MAX),
        "a goal is missed: adoption within {ADOPTED_MS_MAX} ms, {KIB_MAX} KiB an agent, or \
         {IDLE_MAX} % of a core while idle"
    );
    Ok(())
}
