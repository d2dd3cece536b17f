//! Measures the memory and the swap of this machine.

use std::{
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::PathBuf,
};

use procfs::{Current, Meminfo};
use rustix::fs::{major, minor};

use crate::encryption::check_device;

/// The memory of the machine, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineMemory {
    /// All memory.
    pub total_bytes: u64,
    /// Memory that programs can get without swapping.
    pub available_bytes: u64,
    /// Bytes that the kernel has written to swap since the machine started.
    pub swap_written_bytes: u64,
}

impl MachineMemory {
    /// Measures the machine. A value that cannot be read is 0.
    pub fn read() -> Self {
        let memory = Meminfo::current().ok();
        let pages = procfs::vmstat().ok().and_then(|counts| counts.get("pswpout").copied());
        let pages = pages.and_then(|pages| u64::try_from(pages).ok()).unwrap_or(0);
        Self {
            total_bytes: memory.as_ref().map_or(0, |it| it.mem_total),
            available_bytes: memory.and_then(|it| it.mem_available).unwrap_or(0),
            swap_written_bytes: pages * rustix::param::page_size() as u64,
        }
    }
}

/// Returns `vm.swappiness`. With 0, the kernel reclaims only cached files from a control group.
pub fn swappiness() -> u32 {
    const KERNEL_DEFAULT: u32 = 60;
    let text: String = fs::read_to_string("/proc/sys/vm/swappiness").unwrap_or_default();
    text.trim().parse().unwrap_or(KERNEL_DEFAULT)
}

/// The use that a node makes of the machine's swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwapState {
    /// The node moves the memory of idle agents to swap.
    Usable,
    /// The node cannot move memory, and leaves any swap to the kernel.
    Useless,
    /// No memory of an agent may reach the swap.
    Refused,
}

/// The swap areas on the machine's disks. Compressed memory (zram) does not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwapAreas {
    /// Size of all areas, in bytes.
    pub bytes: u64,
    /// Bytes in use.
    pub used_bytes: u64,
    /// Path of the first area that dm-crypt does not encrypt.
    pub unencrypted: Option<String>,
}

impl SwapAreas {
    /// Finds the areas that are in use.
    pub fn read() -> Self {
        let table = fs::read_to_string("/proc/swaps").unwrap_or_default();
        // Released nodes swap without `dmsetup`, so the cipher is not checked.
        let is_encrypted = |device: PathBuf| check_device(&device, 0, &|_| Ok(())).is_ok();
        Self::parse(&table, |area| device_of(area).is_some_and(is_encrypted))
    }

    /// Reads the table of `proc_swaps(5)`.
    fn parse(table: &str, is_encrypted: impl Fn(&str) -> bool) -> Self {
        let mut areas = Self::default();
        for line in table.lines().skip(1).filter(|line| !line.starts_with("/dev/zram")) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [path, _, size_kib, used_kib, ..] = fields.as_slice() else { continue };
            let path = path.replace("\\040", " ");
            areas.bytes += size_kib.parse().unwrap_or(0_u64) << 10;
            areas.used_bytes += used_kib.parse().unwrap_or(0_u64) << 10;
            if areas.unencrypted.is_none() && !is_encrypted(&path) {
                areas.unencrypted = Some(path);
            }
        }
        areas
    }
}

/// Returns the kernel's directory for the block device that is a swap area, or that holds one.
fn device_of(area: &str) -> Option<PathBuf> {
    let about = fs::metadata(area).ok()?;
    let number = if about.file_type().is_block_device() { about.rdev() } else { about.dev() };
    Some(format!("/sys/dev/block/{}:{}", major(number), minor(number)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_plain_area_makes_the_swap_unencrypted() {
        let table = "Filename Type Size Used Priority\n/dev/zram0 partition 64 64 100\n\
                     /dev/dm-1 partition 8 2 -2\n/my\\040swap file 4 1 -3\n";
        let areas = SwapAreas::parse(table, |path| path == "/dev/dm-1");
        let unencrypted = Some("/my swap".into());
        assert_eq!(areas, SwapAreas { bytes: 12 << 10, used_bytes: 3 << 10, unencrypted });
    }
}
