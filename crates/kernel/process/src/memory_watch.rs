//! Gives a memory limit the same meaning under both versions of control groups.
//!
//! Problem: version 1 limits memory and swap together, and version 2 only each of them. At the
//! limit, the kernel kills the largest process, which is often the gateway and not its greedy tool.
//!
//! Choice: the daemon checks the sum itself, and marks every process but the agent's main process
//! as the kernel's first victim. Children inherit the mark, so the main process cannot carry it.
//!
//! The kernel kills nothing while it can drop a page of a program's code. A group just below its
//! limit can thrash on such pages for minutes, so the daemon treats thrashing as an excess, too.

use std::{
    collections::BTreeSet,
    fs, io,
    path::Display,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use rustix::{
    fd::OwnedFd,
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

use crate::{Charge, Group, MemoryGroup, SwapState};

/// Value of `oom_score_adj` with which the kernel kills a process before all unmarked processes.
pub(crate) const FIRST_VICTIM: &str = "1000";

/// Pause between two measurements. The kernel's statistics lag by up to this time.
const MEASURE_PAUSE: Duration = Duration::from_secs(2);

/// Share of the limit, in percent, above which a group has hardly any room for cached files.
const FULL_PERCENT: u64 = 98;
/// Major page faults between two measurements from which a full group counts as thrashing.
const THRASHING_FAULTS: u64 = 50;
/// Measurements in a row for which a group may thrash.
const THRASHING_MEASUREMENTS: u32 = 5;

/// The results of earlier checks.
#[derive(Default)]
struct Seen {
    swap: Option<SwapState>,
    tools: BTreeSet<u32>,
    measured_at: Option<Instant>,
    was_over: bool,
    /// Count of major page faults at the last measurement; none unless the group was full.
    faults: Option<u64>,
    thrashing_measurements: u32,
    has_killed: bool,
}

/// Watches the memory of one run of an agent.
pub struct MemoryWatch {
    group: Group,
    memory: MemoryGroup,
    main_pid: u32,
    limit_bytes: Option<u64>,
    swap_bytes: Option<u64>,
    seen: Mutex<Seen>,
}

/// Returns the memory and the swap of a process, in KiB.
fn size_kib(pid: u32) -> Option<u64> {
    let status: procfs::process::Status =
        procfs::process::Process::new(pid.try_into().ok()?).ok()?.status().ok()?;
    Some(status.vmrss? + status.vmswap.unwrap_or(0))
}

impl MemoryWatch {
    /// Watches a group whose limit is set. `swap_bytes` is as for [`MemoryGroup::limit_swap`].
    pub fn new(group: Group, memory: MemoryGroup, main_pid: u32, swap_bytes: Option<u64>) -> Self {
        let limit_bytes: Option<u64> = memory.limit_bytes();
        Self { group, memory, main_pid, limit_bytes, swap_bytes, seen: Mutex::default() }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the group has a memory limit.
    pub fn is_limited(&self) -> bool {
        self.limit_bytes.is_some()
    }

    /// Returns whether a check has killed a process.
    pub fn has_killed(&self) -> bool {
        self.seen().has_killed
    }

    /// Follows the state of the node's swap, marks new tools, and kills a process if two
    /// measurements in a row exceed the limit, or if the group keeps thrashing. This blocks.
    pub fn check(&self, swap: SwapState) {
        let seen: &mut Seen = &mut self.seen();
        let group: Display<'_> = self.group.path().display();
        if seen.swap != Some(swap) {
            match self.memory.limit_swap(swap, self.swap_bytes) {
                Ok(()) => seen.swap = Some(swap),
                Err(error) => tracing::warn!(%group, %error, "cannot limit the swap of an agent"),
            }
        }
        let Some(limit_bytes) = self.limit_bytes else { return };
        let mut tools: BTreeSet<u32> = self.processes();
        if !tools.remove(&self.main_pid) {
            // The group may already belong to the agent's next run.
            return;
        }
        for pid in tools.difference(&seen.tools) {
            // The write fails if the tool has just ended.
            let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), FIRST_VICTIM);
        }
        seen.tools = tools;
        if seen.measured_at.is_some_and(|at| at.elapsed() < MEASURE_PAUSE) {
            return;
        }
        seen.measured_at = Some(Instant::now());
        let charge: Charge = self.memory.charge().unwrap_or_default();
        let bytes: u64 = charge.uncached_bytes() + charge.swap_bytes;
        let is_full: bool = charge.uncached_bytes() > limit_bytes / 100 * FULL_PERCENT;
        let thrashes: bool = self.keeps_thrashing(seen, is_full);
        if !thrashes && (bytes <= limit_bytes || !seen.was_over) {
            seen.was_over = bytes > limit_bytes;
            return;
        }
        // A leaking agent that keeps starting small tools must end, too.
        let sizes = seen.tools.iter().filter_map(|pid| Some((size_kib(*pid)?, *pid)));
        let main_fits: bool = size_kib(self.main_pid).is_none_or(|kib| kib << 10 <= limit_bytes);
        let pid: u32 = sizes.max().filter(|_| main_fits).map_or(self.main_pid, |(_, pid)| pid);
        tracing::warn!(
            %group, pid, bytes, limit_bytes, thrashes, "killing a process at the memory limit"
        );
        match self.kill(pid) {
            Ok(()) => (seen.has_killed, seen.was_over, seen.faults) = (true, false, None),
            Err(error) => tracing::warn!(%group, pid, %error, "cannot kill the process"),
        }
    }

    /// Counts the group's page faults, and returns whether the group has thrashed for too long.
    fn keeps_thrashing(&self, seen: &mut Seen, is_full: bool) -> bool {
        let faults: Option<u64> = if is_full { self.memory.pages_read() } else { None };
        let thrashes: bool =
            faults.zip(seen.faults).is_some_and(|(now, before)| now >= before + THRASHING_FAULTS);
        seen.faults = faults;
        seen.thrashing_measurements = if thrashes { seen.thrashing_measurements + 1 } else { 0 };
        seen.thrashing_measurements >= THRASHING_MEASUREMENTS
    }

    fn processes(&self) -> BTreeSet<u32> {
        let ids: io::Result<String> = fs::read_to_string(self.group.path().join("cgroup.procs"));
        ids.unwrap_or_default().lines().filter_map(|id| id.parse().ok()).collect()
    }

    fn kill(&self, pid: u32) -> io::Result<()> {
        let number: Option<Pid> = pid.try_into().ok().and_then(Pid::from_raw);
        let pidfd: OwnedFd =
            pidfd_open(number.ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
        // The kernel may have given the pid to another process before the pidfd was opened.
        if !self.processes().contains(&pid) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(pidfd_send_signal(pidfd, Signal::KILL)?)
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::process::ExitStatusExt, process::Command};

    use super::*;

    /// The last figures are those of a Python program that thrashed on Linux 6.1.
    #[test]
    fn a_full_group_that_keeps_thrashing_loses_a_process() {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(folder.path().join(file), text).unwrap();
        let mut main = Command::new("sleep").arg("20").spawn().unwrap();
        write("cgroup.procs", &main.id().to_string());
        write("memory.max", "67108864");
        write("memory.current", "67108864");
        let memory = MemoryGroup::new(folder.path().into(), true);
        let watch = MemoryWatch::new(Group::new(folder.path().into()), memory, main.id(), None);
        let mut faults = 0;
        let mut kills = |measurements: u32, cached: u64, new_faults: u64| {
            for _ in 0..measurements {
                faults += new_faults;
                write("memory.stat", &format!("inactive_file {cached}\npgmajfault {faults}\n"));
                watch.seen().measured_at = None;
                watch.check(SwapState::Usable);
            }
            watch.has_killed()
        };
        assert!(!kills(9, 8 << 20, 9_000), "the agent only reads large files");
        assert!(!kills(4, 151_552, 190), "a short burst");
        assert!(!kills(9, 151_552, 3), "the agent fits");
        assert!(!kills(4, 151_552, 190), "the earlier burst does not count");
        assert!(kills(1, 151_552, 190));
        assert_eq!(main.wait().unwrap().signal(), Some(9));
    }

    /// Ordinary files stand for a group of version 2 with a limit of 100 MB.
    #[test]
    fn version_two_limits_the_sum_without_caches_and_kills_the_tool_first() {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| fs::write(folder.path().join(file), text).unwrap();
        let read = |file: &str| fs::read_to_string(folder.path().join(file)).unwrap();
        let [mut main, mut tool] =
            [(); 2].map(|()| Command::new("sleep").arg("20").spawn().unwrap());
        write("cgroup.procs", &format!("{}\n{}\n", main.id(), tool.id()));
        write("memory.max", "100000000\n");
        write("memory.swap.max", "max\n");
        write("memory.current", "90000000\n");
        write("memory.swap.current", "60000000\n");
        write("memory.stat", "swapcached 20000000\ninactive_file 25000000\nactive_file 10000000\n");
        let memory = MemoryGroup::new(folder.path().into(), true);
        let watch = MemoryWatch::new(Group::new(folder.path().into()), memory, main.id(), Some(7));
        let check = |swap| {
            watch.seen().measured_at = None;
            watch.check(swap);
            read("memory.swap.max")
        };
        assert_eq!([SwapState::Refused, SwapState::Usable].map(check), ["0", "7"]);
        write("memory.swap.current", "70000000\n");
        check(SwapState::Usable);
        assert!(!watch.has_killed(), "one measurement may be torn");
        check(SwapState::Usable);
        assert_eq!(tool.wait().unwrap().signal(), Some(9));
        assert!(main.try_wait().unwrap().is_none());
        check(SwapState::Usable);
        check(SwapState::Usable);
        assert_eq!(main.wait().unwrap().signal(), Some(9));
    }
}
