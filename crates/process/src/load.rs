//! Measures the memory and the processor time of a control group.

use std::fs;

use crate::Group;

/// The memory and the processor time of all processes in a control group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// Memory in use, in bytes.
    pub memory_bytes: u64,
    /// Processor time since the group was created, in microseconds.
    pub cpu_time_us: u64,
}

fn resident_bytes(pid: &str) -> Option<u64> {
    let sizes = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

impl Group {
    /// Measures the group; none if it has no process.
    pub fn load(&self) -> Option<Load> {
        let read = |name: &str| fs::read_to_string(self.path().join(name)).ok();
        let pids = read("cgroup.procs").filter(|pids| !pids.is_empty())?;
        // Version 1 has a group for memory only if the agent has a limit.
        let charged = read("memory.current").and_then(|text| text.trim().parse().ok());
        let memory_bytes = charged.unwrap_or_else(|| pids.lines().filter_map(resident_bytes).sum());
        let times = read("cpu.stat")?;
        let used = times.lines().find_map(|line| line.strip_prefix("usage_usec "))?;
        Some(Load { memory_bytes, cpu_time_us: used.parse().ok()? })
    }
}

/// Returns the share of a disk that programs can still use, from 0 to 1; none if it is unknown.
pub fn free_share(path: &std::path::Path) -> Option<f64> {
    let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
    let thousandths = u32::try_from(disk.f_bavail.saturating_mul(1_000) / disk.f_blocks).ok()?;
    Some(f64::from(thousandths) / 1_000.0)
}
