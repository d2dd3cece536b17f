//! Measures the memory of a control group, and moves its least used pages to swap.

use std::{fs, io, path::PathBuf};

use crate::{
    SwapState,
    limits::{only_if_there, write},
    swappiness,
};

/// Version 1 shows a missing limit as a number above this many bytes.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The memory that the kernel charges to a control group, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charge {
    /// Resident pages, cached files and the kernel's own tables.
    pub memory_bytes: u64,
    /// Pages that are only in swap.
    pub swap_bytes: u64,
    /// Part of `memory_bytes` that the kernel can drop. Files in a tmpfs are no cache.
    pub cached_bytes: u64,
}

impl Charge {
    /// Returns the memory without cached files, in bytes.
    pub fn uncached_bytes(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.cached_bytes)
    }
}

/// A control group of the memory controller, of version 1 or 2. The group need not exist.
#[derive(Clone, Debug)]
pub struct MemoryGroup {
    directory: PathBuf,
    is_version_two: bool,
}

impl MemoryGroup {
    pub(crate) fn new(directory: PathBuf, is_version_two: bool) -> Self {
        Self { directory, is_version_two }
    }

    fn read(&self, file: &str) -> Option<u64> {
        fs::read_to_string(self.directory.join(file)).ok()?.trim().parse().ok()
    }

    fn write(&self, file: &str, value: impl ToString) -> io::Result<()> {
        write(&self.directory.join(file), value)
    }

    /// Measures the group; none if the group is missing.
    pub fn charge(&self) -> Option<Charge> {
        let counts: String = fs::read_to_string(self.directory.join("memory.stat")).ok()?;
        let sum = |names: &[&str]| -> u64 {
            let pairs = counts.lines().filter_map(|line| line.split_once(' '));
            pairs.filter(|it| names.contains(&it.0)).filter_map(|it| it.1.parse::<u64>().ok()).sum()
        };
        let (file, swap_bytes): (&str, u64) = if self.is_version_two {
            // Version 2 charges a page that was read back to memory and to swap.
            let slots: u64 = self.read("memory.swap.current").unwrap_or(0);
            ("memory.current", slots.saturating_sub(sum(&["swapcached"])))
        } else {
            ("memory.usage_in_bytes", sum(&["swap"]))
        };
        let cached_bytes: u64 = sum(&["active_file", "inactive_file", "slab_reclaimable", "zswap"]);
        Some(Charge { memory_bytes: self.read(file)?, swap_bytes, cached_bytes })
    }

    /// Returns the group's memory limit, in bytes; none without a limit.
    pub(crate) fn limit_bytes(&self) -> Option<u64> {
        // A trim lowers the last of these files for a moment.
        let files: [&str; 3] =
            ["memory.max", "memory.memsw.limit_in_bytes", "memory.limit_in_bytes"];
        files.iter().find_map(|file| self.read(file)).filter(|bytes| *bytes < UNLIMITED_BYTES)
    }

    /// Returns how many pages the group's processes have read from a disk; none if it is missing.
    pub fn pages_read(&self) -> Option<u64> {
        let counts = fs::read_to_string(self.directory.join("memory.stat")).ok()?;
        counts.lines().find_map(|line| line.strip_prefix("pgmajfault ")?.parse().ok())
    }

    /// Limits the sum of memory and swap in a group of version 1; 0 removes the limit.
    pub(crate) fn limit(&self, bytes: u64) -> io::Result<()> {
        let value = if bytes == 0 { "-1".to_owned() } else { bytes.to_string() };
        let with_swap = self.directory.join("memory.memsw.limit_in_bytes");
        // The kernel refuses a limit with swap that is below the limit without swap, so remove the
        // former first.
        only_if_there(&with_swap, -1)?;
        self.write("memory.limit_in_bytes", &value)?;
        only_if_there(&with_swap, &value)
    }

    /// Lets the group have up to `bytes` in swap, or any amount, unless the node refuses its swap.
    ///
    /// Version 1 knows only none or any, and still swaps when the whole machine runs out of memory.
    ///
    /// # Errors
    /// When the kernel refuses the value.
    pub fn limit_swap(&self, swap: SwapState, bytes: Option<u64>) -> io::Result<()> {
        let bytes: Option<u64> = if swap == SwapState::Refused { Some(0) } else { bytes };
        if self.is_version_two {
            let value: String = bytes.map_or("max".into(), |bytes| bytes.to_string());
            return only_if_there(&self.directory.join("memory.swap.max"), value);
        }
        let value: u32 = if bytes == Some(0) { 0 } else { swappiness() };
        only_if_there(&self.directory.join("memory.swappiness"), value)
    }

    /// Makes the kernel free about `bytes` of the group's least used pages, and returns how many
    /// bytes the group has lost. This blocks.
    ///
    /// # Errors
    /// When the group is missing, or keeps a lowered limit.
    pub fn reclaim(&self, bytes: u64) -> io::Result<u64> {
        let charged = || self.charge().map(|it| it.memory_bytes).ok_or(io::ErrorKind::NotFound);
        let before = charged()?;
        let wanted = before.saturating_sub(bytes);
        // The kernel answers each of these requests with an error if it frees less than `bytes`.
        if !self.is_version_two {
            // Without its killer, the kernel lets a process wait that reaches the lowered limit.
            self.write("memory.oom_control", 1)?;
            let _ = self.write("memory.limit_in_bytes", wanted);
        } else if self.directory.join("memory.reclaim").exists() {
            let _ = self.write("memory.reclaim", bytes);
        } else {
            // Kernels before 5.19 lack that file.
            let _ = self.write("memory.high", wanted);
        }
        self.end_reclaim()?;
        Ok(before.saturating_sub(charged()?))
    }

    /// Takes the group over from an earlier daemon, which may have died during a trim.
    ///
    /// # Errors
    /// When the kernel refuses a value.
    pub fn adopt(&self) -> io::Result<()> {
        if self.can_reclaim() { self.end_reclaim() } else { Ok(()) }
    }

    /// Restores the limit that [`MemoryGroup::reclaim`] lowers for a moment.
    fn end_reclaim(&self) -> io::Result<()> {
        if self.is_version_two {
            return only_if_there(&self.directory.join("memory.high"), "max");
        }
        // The limit with swap has the value that both limits had.
        let Some(limit) = self.read("memory.memsw.limit_in_bytes") else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        self.write("memory.limit_in_bytes", limit)?;
        self.write("memory.oom_control", 0)
    }

    /// Returns whether [`MemoryGroup::reclaim`] works for this group.
    pub fn can_reclaim(&self) -> bool {
        let needed =
            if self.is_version_two { "memory.high" } else { "memory.memsw.limit_in_bytes" };
        self.directory.join(needed).exists()
    }
}
