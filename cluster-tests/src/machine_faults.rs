//! Gives the daemon of a host slow syncs, a wrong calendar, or too little processor time.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use crate::{Cluster, cgroup_root, run};

/// The file of a host that holds `struct faults` of `machine_faults.c`.
const FAULTS_FILE: &str = "machine-faults";
const FAULTS_BYTES: usize = 16;
const SYNC_DELAY_OFFSET: u64 = 0;
const CLOCK_SHIFT_OFFSET: u64 = 8;
/// The kernel's default period of a processor quota.
const PERIOD_US: u32 = 100_000;
/// The hierarchy of the processor on a machine with control groups of version 1.
const CPU_V1: &str = "/sys/fs/cgroup/cpu";

impl Cluster {
    fn fault_library(&self) -> PathBuf {
        self.dir.path().join("machine-faults.so")
    }

    /// Prepares the present hosts for [`Cluster::delay_syncs`] and [`Cluster::shift_clock`]. Call
    /// this before anything starts.
    #[must_use]
    pub fn with_machine_faults(self) -> Self {
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(self.fault_library());
        let said = run(compiler, include_str!("machine_faults.c"));
        assert_eq!(said.code, 0, "{said:?}");
        for host in &self.hosts {
            fs::write(host.dir.join(FAULTS_FILE), [0; FAULTS_BYTES]).unwrap();
        }
        self
    }

    pub(crate) fn preload_faults(&self, number: u32, daemon: &mut Command) {
        let faults = self.folder(number, FAULTS_FILE);
        if faults.exists() {
            daemon.env("LD_PRELOAD", self.fault_library()).env("MACHINE_FAULTS", faults);
        }
    }

    fn write_fault(&self, number: u32, offset: u64, value: i64) {
        let file = File::options().write(true).open(self.folder(number, FAULTS_FILE));
        let file = file.expect("call `with_machine_faults` before the daemons start");
        file.write_all_at(&value.to_ne_bytes(), offset).unwrap();
    }

    /// Delays each `fsync` and `fdatasync` of a host's daemon, also after a restart. Zero ends the
    /// delay.
    pub fn delay_syncs(&self, number: u32, delay: Duration) {
        self.write_fault(number, SYNC_DELAY_OFFSET, delay.as_millis().try_into().unwrap());
    }

    /// Sets the calendar of a host's daemon ahead of the true time, also after a restart. Agents
    /// and the times of files keep the true time.
    pub fn shift_clock(&self, number: u32, seconds: i64) {
        self.write_fault(number, CLOCK_SHIFT_OFFSET, seconds);
    }

    /// Limits a host's running daemon to some thousandths of a core, or lifts the limit. Guards,
    /// agents and the next daemon have no limit.
    pub fn limit_processor(&mut self, number: u32, millicores: Option<u32>) {
        let quota_us = millicores.map(|share| (share * PERIOD_US / 1_000).to_string());
        let is_version_1 = Path::new(CPU_V1).join("cpu.cfs_quota_us").exists();
        let root = if is_version_1 { CPU_V1.into() } else { cgroup_root() };
        // The group lies beside the host's own group, which must contain only agents.
        let group = root.join(format!("{}-daemon", self.cgroup(number)));
        fs::create_dir_all(&group).unwrap();
        if is_version_1 {
            fs::write(group.join("cpu.cfs_quota_us"), quota_us.as_deref().unwrap_or("-1")).unwrap();
        } else {
            fs::write(group.with_file_name("cgroup.subtree_control"), "+cpu").unwrap();
            fs::write(group.join("cpu.max"), quota_us.as_deref().unwrap_or("max")).unwrap();
        }
        fs::write(group.join("cgroup.procs"), self.daemon_pid(number).to_string()).unwrap();
    }
}
