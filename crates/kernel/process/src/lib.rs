//! The Linux side of supervision: control groups, launches, exits and ports.
//!
//! A pid alone never identifies a process, because the kernel reuses pids. The processes of an
//! agent are those in its control group, and a pidfd reports the exit of a process.
#![deny(unsafe_code)]

mod beside;
mod bpf;
mod capacity;
mod cgroup;
mod child;
mod clone_into_cgroup;
mod egress_lease;
mod encryption;
mod freezer;
mod freezes;
mod given_environment;
mod guest_command;
mod home_folder;
mod launch;
mod limits;
mod load;
mod logs;
mod memory;
mod memory_watch;
mod network;
mod port_filter;
mod ports;
mod private_run;
mod read_ahead;
mod reaper;
mod sandbox;
mod seccomp;
mod short_tmpdir;
mod signals;
mod socket_owner;
mod swap;
mod thawer;
mod uids;
mod usage;
mod user_name;
mod write_back;

pub use beside::{AgentProcess, BesideAgent, Input, Output, TerminalSize};
pub use capacity::{DiskUse, capacity, disk_bytes, disk_room, disk_use};
pub use cgroup::{Group, GroupError};
pub use child::{Child, Launcher, runs_program, signal_or_code};
pub use egress_lease::EgressLease;
pub use encryption::{Doubt, Unencrypted, check_encrypted};
pub use fleet_init::{LAUNCH_FAILED, LAUNCH_HINDERED};
pub use freezer::{Freezer, thaw_all};
pub use freezes::{BREAK_MAX, FREEZE_MAX};
pub use guest_command::run_guest_command;
pub use home_folder::{FileStamp, HomeFolder};
pub use launch::{LaunchFile, LaunchSpec, LeaseCheck, serve};
pub use limits::{Limiter, missing_controllers};
pub use load::{Load, LoadMeter};
pub use logs::{LogFile, READ_BYTES_MAX, read_from};
pub use memory::{Charge, MemoryGroup};
pub use memory_watch::MemoryWatch;
pub use network::{AddressRule, lift_network_limits, limit_network, own_addresses};
pub use port_filter::{Audience, PortFilter, PortRules};
pub use ports::{Holder, holders, unused};
pub use read_ahead::ReadAhead;
pub use sandbox::{Confinement, confines_guests, hides_all_sockets, lacking, landlock_version};
pub use socket_owner::socket_owner;
pub use swap::{MachineMemory, SwapAreas, SwapState, swappiness};
pub use thawer::{THAW, Thawer, thaw_at_the_end};
pub use uids::{agent_uids, note_agent_uid};
pub use usage::{disk_usage, walk};
pub use write_back::start_write_back;
