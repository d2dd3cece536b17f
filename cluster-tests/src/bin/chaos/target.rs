//! The backup target of `--homes`, which loses objects and fills up.
//!
//! Plain restic judges the backups, so that the cluster's own checks are under test, too.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicU32, Ordering},
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{Cluster, Operator, Said};
use nix::sys::statvfs::{Statvfs, statvfs};
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

const DISK_BYTES: u64 = 2 << 30;
/// Number of backups that may fail after the faults, while the cluster repairs the target.
const LAST_ATTEMPTS: u32 = 4;

/// Number of objects that the target has yet to lose.
static TO_LOSE: AtomicU32 = AtomicU32::new(0);

/// Lets the target lose an object before the next backup.
pub fn ask_to_lose_object() {
    TO_LOSE.fetch_add(1, Ordering::Relaxed);
}

fn disk(cluster: &Cluster) -> PathBuf {
    cluster.shared().join("target")
}

/// Gives the target a small disk. Call this before the hosts start, so that they see the disk.
pub fn mount(cluster: &Cluster) -> Result<()> {
    fs::create_dir(disk(cluster))?;
    let mut mount: Command = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"]).arg(disk(cluster));
    ensure!(mount.status()?.success(), "cannot mount the disk of the target");
    Ok(fs::create_dir(disk(cluster).join("backups"))?)
}

/// Changes the size of the target's disk, and returns whether the disk's files fit into that size.
fn resize(cluster: &Cluster, bytes: u64) -> Result<bool> {
    let options: String = format!("remount,size={bytes}");
    Ok(Command::new("mount").args(["-o", &options]).arg(disk(cluster)).output()?.status.success())
}

/// Fills the target's disk to the last byte.
pub fn fill(cluster: &Cluster) -> Result<()> {
    // Shrinking is quicker than writing.
    let usage: Statvfs = statvfs(&disk(cluster))?;
    resize(cluster, (usage.blocks() - usage.blocks_free()) * usage.block_size() + (1 << 20))?;
    let mut filler: File = File::create(disk(cluster).join("filler"))?;
    match io::copy(&mut io::repeat(0), &mut filler) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
        other => bail!("cannot fill the target: {other:?}"),
    }
}

/// Undoes [`fill`].
pub fn make_room(cluster: &Cluster) -> Result<()> {
    ensure!(resize(cluster, DISK_BYTES)?, "cannot enlarge the disk of the target");
    Ok(fs::write(disk(cluster).join("filler"), "")?)
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The target, with an operator who makes one backup after the other.
pub struct Target {
    pub location: String,
    pub password: String,
    /// One sentence for each backup that the cluster called sound, and that restic cannot read.
    pub unreadable: Vec<String>,
    operator: Operator,
    rng: ChaCha8Rng,
    lost_objects: u32,
    sound_backups: u32,
    failed_backups: u32,
}

impl Target {
    /// Sets the target, and waits for the first backup.
    pub fn set(cluster: &Cluster, rng: ChaCha8Rng) -> Self {
        let location: String = disk(cluster).join("backups").to_string_lossy().into_owned();
        let password: String = cluster.ok(&["backup", "to", &location]).trim().to_owned();
        Self {
            location,
            password,
            unreadable: Vec::new(),
            operator: cluster.operator(),
            rng,
            lost_objects: 0,
            sound_backups: 0,
            failed_backups: 0,
        }
    }

    fn lose_object(&mut self) {
        let folders: Vec<PathBuf> = entries(&Path::new(&self.location).join("data"));
        let objects: Vec<PathBuf> = folders.iter().flat_map(|folder| entries(folder)).collect();
        let chosen: Option<&PathBuf> = objects.choose(&mut self.rng);
        self.lost_objects += u32::from(chosen.is_some_and(|it| fs::remove_file(it).is_ok()));
    }

    fn dump(&self, snapshot: &str, path: &str, stdout: Stdio) -> Result<Vec<u8>> {
        let output: Output = Command::new("restic")
            .env("RESTIC_PASSWORD", &self.password)
            .args(["--no-cache", "--no-lock", "--repo", &self.location, "dump", snapshot, path])
            .stdout(stdout)
            .output()?;
        ensure!(output.status.success(), "{:.400}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Reads every file of a backup.
    fn read(&self, backup: &str) -> Result<()> {
        let catalog: Vec<u8> = self.dump(backup, "/cluster/homes.json", Stdio::piped())?;
        let mut snapshots: BTreeSet<String> = BTreeSet::from([backup.to_owned()]);
        let catalog: Value = serde_json::from_slice(&catalog)?;
        for home in catalog["homes"].as_object().context("the catalog has no HOMEs")?.values() {
            snapshots.extend(home["snapshot"].as_str().map(str::to_owned));
        }
        ensure!(snapshots.len() > 1, "the catalog names no snapshot");
        snapshots.iter().try_for_each(|it| self.dump(it, "/", Stdio::null()).map(drop))
    }

    /// Loses the objects that are due, makes a backup, and reads the backup if it is called sound.
    pub fn back_up(&mut self) -> Result<()> {
        (0..TO_LOSE.swap(0, Ordering::Relaxed)).for_each(|_| self.lose_object());
        let said: Said = self.operator.run(&["backup", "now"], "");
        if said.code != 0 {
            self.failed_backups += 1;
            bail!("{}", said.err.trim());
        }
        let said: Said = self.operator.run(&["backup", "status", "-o", "json"], "");
        let status: Value = serde_json::from_str(&said.out).context("the status is unknown")?;
        let id: &str = status["status"]["lastRun"]["backupId"].as_str().context("no id")?;
        self.sound_backups += 1;
        if let Err(error) = self.read(id) {
            self.unreadable.push(format!("the sound backup {id} is unreadable: {error}"));
        }
        Ok(())
    }

    /// Damages the target once more, and insists on a sound backup.
    pub fn back_up_last(&mut self) -> Result<()> {
        ask_to_lose_object();
        let first: Result<()> = self.back_up();
        let last: Result<()> =
            (1..LAST_ATTEMPTS).fold(first, |it, _| it.or_else(|_| self.back_up()));
        println!(
            "{} lost objects, {} failed backups, {} sound backups, {} of them unreadable",
            self.lost_objects,
            self.failed_backups,
            self.sound_backups,
            self.unreadable.len()
        );
        last.context("backups still fail after the faults")
    }
}
