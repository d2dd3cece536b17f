//! Disks of hosts that can hang, lose their power or be replaced.
//!
//! Each disk is a file system in an image. A power cut loses the page cache of that file system,
//! which the death of all processes does not.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

use crate::{Cluster, sh, until};

/// The directories of a host that lie on disks.
const FOLDERS: [&str; 2] = ["data", "fleets"];
/// Default size of a disk.
const DISK_MIB: u32 = 512;

static IS_IN_MEMORY: AtomicBool = AtomicBool::new(false);

/// Puts the files and disk images of all later clusters into memory, where syncs are quick.
pub fn keep_files_in_memory() {
    IS_IN_MEMORY.store(true, Ordering::Relaxed);
}

/// Gives a cluster a file system of its own, in memory, if other clusters run beside the cluster.
///
/// On a shared disk, each sync waits for the writes of all tests, and a slow sync ends leases.
/// Chaos, benchmarks and the slow tests that run alone stay on the machine's disk by default.
pub(crate) fn isolate(folder: &Path) {
    if IS_IN_MEMORY.load(Ordering::Relaxed)
        || env::var_os("FLEET_TESTS_SIDE_BY_SIDE").is_some()
        || env::var("NEXTEST_TEST_GROUP").is_ok_and(|group| group != "alone")
    {
        sh(&format!("mount -t tmpfs -o size=16G,mode=755 tmpfs {}", folder.display()));
    }
}

/// A disk on which all writes hang, until this value is dropped.
pub struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        sh(&format!("fsfreeze --unfreeze {}", self.0.display()));
    }
}

/// The disk at one directory of a host.
struct Disk {
    folder: PathBuf,
    image: PathBuf,
    /// Name of the file system.
    kind: &'static str,
}

impl Disk {
    fn format(&self, mib: u32) {
        let Self { image, kind, .. } = self;
        let image = image.display();
        sh(&format!("rm -f {image} && truncate -s {mib}M {image} && mkfs.{kind} -q {image}"));
    }

    fn mount(&self) {
        sh(&format!("mount -o loop {} {}", self.image.display(), self.folder.display()));
    }

    fn unmount(&self) {
        // Other hosts have the mount in their namespaces, and only its removed directory ends that.
        let folder = self.folder.display();
        sh(&format!("umount --lazy {folder} && rmdir {folder} && mkdir {folder}"));
        until(30, "the release of a disk", || {
            let devices = Command::new("losetup").arg("--associated").arg(&self.image).output();
            devices.unwrap().stdout.is_empty().then_some(())
        });
    }
}

impl Cluster {
    fn disk(&self, number: u32, folder: &str) -> Disk {
        let folder = self.folder(number, folder);
        let kind = if number.is_multiple_of(2) { "xfs" } else { "ext4" };
        Disk { image: folder.with_extension("image"), folder, kind }
    }

    /// Mounts a separate disk at a directory of a host. Call this before the host starts.
    ///
    /// Hosts with even numbers get XFS, and the others ext4.
    pub fn own_disk(&self, number: u32, folder: &str) {
        let disk = self.disk(number, folder);
        disk.format(DISK_MIB);
        disk.mount();
    }

    /// Gives every host separate disks for its data and for its HOMEs. Call this before anything
    /// starts.
    #[must_use]
    pub fn on_disks(self) -> Self {
        self.on_disks_of(DISK_MIB)
    }

    /// As [`Cluster::on_disks`], with disks of another size.
    #[must_use]
    pub fn on_disks_of(self, mib: u32) -> Self {
        for host in &self.hosts {
            for disk in FOLDERS.map(|folder| self.disk(host.number, folder)) {
                disk.format(mib);
                disk.mount();
            }
        }
        self
    }

    /// Like [`Cluster::power_off`], but the hosts also lose all writes that are not on their disks
    /// yet, and come back with a new boot id. This needs [`Cluster::on_disks`].
    pub fn cut_power(&mut self, numbers: &[u32]) {
        numbers.iter().for_each(|number| self.cut(*number));
        let mut disks = Vec::new();
        for number in numbers {
            self.power_off(*number);
            for disk in FOLDERS.map(|folder| self.disk(*number, folder)) {
                // The call would otherwise shut down the file system of this machine.
                sh(&format!("mountpoint -q {}", disk.folder.display()));
                // Without `-f`, the file system writes nothing more. ext4 knows the call, too.
                sh(&format!("xfs_io -x -c shutdown {}", disk.folder.display()));
                disks.push(disk);
            }
            let boot_id = fs::read("/proc/sys/kernel/random/uuid").unwrap();
            fs::write(self.folder(*number, "boot_id"), boot_id).unwrap();
        }
        for disk in disks {
            disk.unmount();
            disk.mount();
        }
    }

    /// Replaces the separate disk at a directory by an empty one. The host must be off.
    pub fn replace_disk(&self, number: u32, folder: &str) {
        self.disk(number, folder).unmount();
        self.own_disk(number, folder);
    }

    /// Returns an image of the separate disk at a directory, as a snapshot of a machine takes it.
    pub fn save_disk(&self, number: u32, folder: &str) -> PathBuf {
        let image: PathBuf = self.disk(number, folder).image;
        let saved: PathBuf = image.with_extension("saved");
        let _frozen: Frozen = self.freeze_disk(number, folder);
        sh(&format!("cp --sparse=always {} {}", image.display(), saved.display()));
        saved
    }

    /// Replaces the separate disk at a directory by a saved image. The host must be off.
    pub fn put_disk_back(&self, number: u32, folder: &str, saved: &Path) {
        let disk: Disk = self.disk(number, folder);
        disk.unmount();
        fs::rename(saved, &disk.image).unwrap();
        disk.mount();
    }

    /// Returns the room that agents have on the separate disk at a directory, in MiB.
    pub fn free_mib(&self, number: u32, folder: &str) -> u64 {
        let mut df: Command = Command::new("df");
        df.args(["-m", "--output=avail"]).arg(self.folder(number, folder));
        let text: String = String::from_utf8(df.output().unwrap().stdout).unwrap();
        text.split_whitespace().last().unwrap().parse().unwrap()
    }

    /// Fills the separate disk at a directory with a foreign file, until only `mib` are free.
    /// Returns the file.
    pub fn leave_free(&self, number: u32, folder: &str, mib: u64) -> PathBuf {
        let directory: PathBuf = self.folder(number, folder);
        // The file would otherwise fill the disk of this machine.
        sh(&format!("mountpoint -q {}", directory.display()));
        let file: PathBuf = directory.join(".ballast");
        let offset: u64 = fs::metadata(&file).map_or(0, |about| about.len());
        let more: u64 = self.free_mib(number, folder) - mib;
        sh(&format!("fallocate -o {offset} -l {more}M {}", file.display()));
        file
    }

    /// As [`Cluster::leave_free`], but leaves no byte, not even of root's reserve.
    pub fn fill_disk(&self, number: u32, folder: &str) -> PathBuf {
        // The margin is for the writes of agents between the measurement and the allocation.
        let file = self.leave_free(number, folder, 16);
        sh(&format!("! cat /dev/zero >>{}", file.display()));
        file
    }

    /// Takes the freed blocks out of the images of a host's disks, which would otherwise only grow.
    pub fn trim_disks(&self, number: u32) {
        for folder in FOLDERS.map(|folder| self.folder(number, folder)) {
            sh(&format!("mountpoint -q {0} && fstrim {0} || true", folder.display()));
        }
    }

    /// Lets the separate disk at a directory turn read-only after an error, until
    /// [`Cluster::cut_power`].
    pub fn make_read_only(&self, number: u32, folder: &str) {
        let disk = self.disk(number, folder);
        assert_eq!(disk.kind, "ext4", "only ext4 turns read-only: choose an odd host");
        // A plain remount fails while files are open.
        sh(&format!(
            "mount -o remount,errors=remount-ro {0} && \
             device=$(findmnt -no SOURCE --mountpoint {0}) && \
             echo test >/sys/fs/ext4/loop${{device#/dev/loop}}/trigger_fs_error",
            disk.folder.display()
        ));
    }

    /// Blocks all writes to a directory's separate disk until the returned value is dropped.
    #[must_use]
    pub fn freeze_disk(&self, number: u32, folder: &str) -> Frozen {
        let path = self.folder(number, folder);
        sh(&format!("fsfreeze --freeze {}", path.display()));
        Frozen(path)
    }
}
