//! Reads the processor time and the paging of a whole machine, and of its parts.

use std::{fs, ops::Sub, path::Path};

use anyhow::{Context, Result};

use crate::gateways::cpu_seconds;

/// Unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// Counters at one moment, or their growth between two moments. Times are in core-seconds.
#[derive(Clone, Copy)]
pub(crate) struct Costs {
    /// Time of all agents.
    pub(crate) agents: f64,
    /// Time of the daemon, whose system calls trim agents and read their pages ahead.
    pub(crate) daemon: f64,
    /// Time of interrupts and of the kernel's own threads.
    pub(crate) kernel: f64,
    /// Time of the whole machine, with the stand-ins and the benchmark.
    pub(crate) machine: f64,
    /// Bytes that the machine has written to swap.
    pub(crate) written_bytes: f64,
}

/// Returns the numbers after the word `name` in a file with a name on each line.
pub(crate) fn numbers(file: impl AsRef<Path>, name: &str) -> Result<Vec<f64>> {
    let text: String = fs::read_to_string(&file)?;
    let line: &str = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
        .with_context(|| format!("{} lacks {name}", file.as_ref().display()))?;
    Ok(line.split_whitespace().map_while(|word| word.parse().ok()).collect())
}

/// Returns the parent of a process, and the seconds of the process with its ended children.
fn parent_and_seconds(folder: &Path) -> Option<(u32, f64)> {
    let text: String = fs::read_to_string(folder.join("stat")).ok()?;
    let fields: Vec<&str> = text.rsplit_once(") ")?.1.split(' ').collect();
    let ticks: f64 = fields.get(11..15)?.iter().filter_map(|it| it.parse::<f64>().ok()).sum();
    Some((fields[1].parse().ok()?, ticks / TICKS_PER_SECOND))
}

/// Returns the bytes that the machine has written to swap since its boot.
pub(crate) fn written_bytes() -> Result<f64> {
    Ok(numbers("/proc/vmstat", "pswpout")?[0] * 4_096.0)
}

impl Costs {
    /// Reads the counters. `agents` is the control group of all agents.
    pub(crate) fn read(agents: &Path, daemon_pid: u32) -> Result<Self> {
        let ticks: Vec<f64> = numbers("/proc/stat", "cpu")?;
        let [user, nice, system, _idle, _waiting, hard, soft]: [f64; 7] =
            *ticks.first_chunk().context("/proc/stat has too few times")?;
        let processes =
            fs::read_dir("/proc")?.filter_map(|it| parent_and_seconds(&it.ok()?.path()));
        // Process 2 is the parent of the kernel's threads.
        let threads: f64 = processes.filter(|(parent, _)| *parent == 2).map(|it| it.1).sum();
        let daemon: Option<(u32, f64)> = parent_and_seconds(format!("/proc/{daemon_pid}").as_ref());
        Ok(Self {
            agents: cpu_seconds(agents)?,
            daemon: daemon.context("the daemon has ended")?.1,
            kernel: threads + (hard + soft) / TICKS_PER_SECOND,
            machine: (user + nice + system + hard + soft) / TICKS_PER_SECOND,
            written_bytes: written_bytes()?,
        })
    }
}

impl Sub for Costs {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            agents: self.agents - before.agents,
            daemon: self.daemon - before.daemon,
            // A thread that ends takes its time out of the sum.
            kernel: (self.kernel - before.kernel).max(0.0),
            machine: self.machine - before.machine,
            written_bytes: self.written_bytes - before.written_bytes,
        }
    }
}
