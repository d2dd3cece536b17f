//! Measures the memory and the processor time of a control group.

use std::fs;

use crate::{Charge, Group, MemoryGroup};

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

impl Group {
    /// Returns the processor time of the group since it was created, in microseconds.
    pub fn cpu_time_us(&self) -> Option<u64> {
        let times = fs::read_to_string(self.path().join("cpu.stat")).ok()?;
        times.lines().find_map(|line| line.strip_prefix("usage_usec "))?.parse().ok()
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
        // An agent that an earlier release started may have no group for its memory.
        let resident = || Charge {
            memory_bytes: pids.lines().filter_map(resident_bytes).sum(),
            ..Charge::default()
        };
        let charge = memory.and_then(MemoryGroup::charge).unwrap_or_else(resident);
        Some(Load { charge, cpu_time_us: self.cpu_time_us()? })
    }
}
