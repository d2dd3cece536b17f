//! Stops the network traffic of agents at a deadline.
//!
//! A small eBPF program in the kernel checks each packet that the sockets of a control group send,
//! and drops the packet if the lease is over. A connection belongs to the group of the process that
//! created it, even after that process has died and the kernel still sends the data that it wrote.
//! No process has to run at the deadline.
//!
//! The program has 9 instructions, which are written down here, so the build needs no eBPF
//! compiler.

use std::{
    io,
    os::fd::{OwnedFd, RawFd},
};

use crate::{
    Group,
    bpf::{EGRESS, Instruction, Map, instruction},
};

/// Number of the kernel function that returns `CLOCK_BOOTTIME` in nanoseconds (Linux 5.8).
const KTIME_GET_BOOT_NS: i32 = 125;
/// Marks the constant of an instruction as the address of a map's value.
const MAP_VALUE: u8 = 2;

const INSTRUCTIONS: u32 = 9;

/// Builds the program. It returns 1, which lets the packet pass, before the time in the map's
/// value, and 0 from then on.
const fn program(map: RawFd) -> [Instruction; INSTRUCTIONS as usize] {
    [
        instruction(0x85, 0, 0, 0, KTIME_GET_BOOT_NS), // r0 = now
        instruction(0xbf, 6, 0, 0, 0),                 // r6 = r0
        instruction(0x18, 1, MAP_VALUE, 0, map),       // r1 = address of the value
        instruction(0, 0, 0, 0, 0),                    // its second half
        instruction(0x79, 1, 1, 0, 0),                 // r1 = the value
        instruction(0xb7, 0, 0, 0, 1),                 // r0 = 1
        instruction(0xad, 6, 1, 1, 0),                 // past the next if r6 < r1
        instruction(0xb7, 0, 0, 0, 0),                 // r0 = 0
        instruction(0x95, 0, 0, 0, 0),                 // answer r0
    ]
}

/// Deadline up to which the processes of the covered control groups may send, dead ones included.
/// The kernel enforces the deadline even when this process is gone.
#[derive(Debug)]
pub struct EgressLease {
    deadline: Map<u64>,
    program: OwnedFd,
}

impl EgressLease {
    /// Creates a lease that ends at `deadline_ms`, in milliseconds of `CLOCK_BOOTTIME`.
    ///
    /// # Errors
    /// When this kernel does not support such programs.
    pub fn new(deadline_ms: u64) -> io::Result<Self> {
        let deadline: Map<u64> = Map::single()?;
        let program = EGRESS.load(*b"fleet_lease\0\0\0\0\0", &program(deadline.fd()))?;
        let lease = Self { deadline, program };
        lease.extend(deadline_ms)?;
        Ok(lease)
    }

    /// Applies the lease to `group` and replaces any earlier lease of the group.
    ///
    /// # Errors
    /// When a program on a parent group does not allow further programs below it.
    pub fn cover(&self, group: &Group) -> io::Result<()> {
        EGRESS.attach(&self.program, group)
    }

    /// Removes any lease from `group`.
    ///
    /// # Errors
    /// When the kernel refuses. A group without a lease is no error.
    pub fn lift(group: &Group) -> io::Result<()> {
        EGRESS.detach(group)
    }

    /// Moves the deadline.
    ///
    /// # Errors
    /// When the kernel refuses the update. No case is known.
    pub fn extend(&self, deadline_ms: u64) -> io::Result<()> {
        self.deadline.set(0, &deadline_ms.saturating_mul(1_000_000))
    }
}
