//! Measures the memory and the processor time of a control group.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    time::{Duration, Instant},
};

use crate::{Charge, Group, MemoryGroup};

/// Time for which a measurement stays valid while the group's processes do not run.
const LOAD_KEPT: Duration = Duration::from_secs(60);
/// Time by which the kernel's statistics of memory may lag.
const STATISTICS_LAG: Duration = Duration::from_secs(2);

/// The memory and the processor time of all processes in a control group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// Memory and swap in use.
    pub charge: Charge,
    /// Processor time since the group was created, in microseconds.
    pub cpu_time_us: u64,
}

fn resident_bytes(pid: &str) -> Option<u64> {
    let sizes = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

fn thread_wait_us(thread: &str) -> Option<u64> {
    let times = fs::read_to_string(format!("/proc/{thread}/schedstat")).ok()?;
    times.split(' ').nth(1)?.parse().ok().map(|nanoseconds: u64| nanoseconds / 1_000)
}

fn read_cpu_time_us(cpu_stat: &File) -> Option<u64> {
    let mut buffer = [0; 512];
    let length = cpu_stat.read_at(&mut buffer, 0).ok()?;
    let times = str::from_utf8(&buffer[..length]).ok()?;
    times.lines().find_map(|line| line.strip_prefix("usage_usec "))?.parse().ok()
}

/// Measures a group repeatedly, with one system call while the group's processes do not run.
pub struct LoadMeter {
    group: Group,
    cpu_stat: Option<File>,
    latest: Option<Measurement>,
}

struct Measurement {
    load: Option<Load>,
    cpu_time_us: u64,
    at: Instant,
    /// Time of the first measurement with this processor time.
    idle_since: Instant,
}

impl LoadMeter {
    /// Returns a meter of `group`, which need not exist.
    pub fn new(group: Group) -> Self {
        Self { group, cpu_stat: None, latest: None }
    }

    /// Works like [`Group::cpu_time_us`].
    pub fn cpu_time_us(&mut self) -> Option<u64> {
        self.cpu_stat.as_ref().and_then(read_cpu_time_us).or_else(|| {
            // The file of a removed group fails, and a new group may have its name.
            self.cpu_stat = File::open(self.group.path().join("cpu.stat")).ok();
            read_cpu_time_us(self.cpu_stat.as_ref()?)
        })
    }

    /// Works like [`Group::load`]. The memory of processes that do not run may be a minute old.
    pub fn load(&mut self, memory: Option<&MemoryGroup>) -> Option<Load> {
        let cpu_time_us = self.cpu_time_us()?;
        let now = Instant::now();
        let idle = self.latest.as_ref().filter(|latest| latest.cpu_time_us == cpu_time_us);
        let is_valid =
            |it: &&Measurement| it.at >= it.idle_since + STATISTICS_LAG && now < it.at + LOAD_KEPT;
        if let Some(valid) = idle.filter(is_valid) {
            return valid.load;
        }
        let idle_since = idle.map_or(now, |latest| latest.idle_since);
        let load = self.group.load(memory);
        self.latest = Some(Measurement { load, cpu_time_us, at: now, idle_since });
        load
    }
}

impl Group {
    /// Returns the processor time of the group since it was created, in microseconds.
    pub fn cpu_time_us(&self) -> Option<u64> {
        read_cpu_time_us(&File::open(self.path().join("cpu.stat")).ok()?)
    }

    /// Returns how long the group's threads have waited for a processor, in microseconds.
    ///
    /// On a kernel without pressure stall information, the longest wait of a living thread counts.
    pub fn cpu_wait_us(&self) -> Option<u64> {
        if let Ok(pressure) = fs::read_to_string(self.path().join("cpu.pressure")) {
            return pressure.lines().next()?.rsplit_once("total=")?.1.parse().ok();
        }
        let threads = fs::read_to_string(self.path().join("cgroup.threads")).ok()?;
        threads.lines().filter_map(thread_wait_us).max()
    }

    /// Measures the group, whose memory is charged to `memory`; none if the group has no process.
    pub fn load(&self, memory: Option<&MemoryGroup>) -> Option<Load> {
        let pids = fs::read_to_string(self.path().join("cgroup.procs")).ok();
        let pids = pids.filter(|pids| !pids.is_empty())?;
        // A machine without the memory controller has no such group.
        let resident = || Charge {
            memory_bytes: pids.lines().filter_map(resident_bytes).sum(),
            ..Charge::default()
        };
        let charge = memory.and_then(MemoryGroup::charge).unwrap_or_else(resident);
        Some(Load { charge, cpu_time_us: self.cpu_time_us()? })
    }
}
