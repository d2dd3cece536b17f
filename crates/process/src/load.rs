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

impl Group {
    /// Returns the processor time of the group since it was created, in microseconds.
    pub fn cpu_time_us(&self) -> Option<u64> {
        let times = fs::read_to_string(self.path().join("cpu.stat")).ok()?;
        times.lines().find_map(|line| line.strip_prefix("usage_usec "))?.parse().ok()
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
