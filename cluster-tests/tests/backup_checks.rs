//! The cluster notices and repairs damage at the target, and finds its way out of a full target.
//!
//! `long/backup_faults.rs` runs these scenarios and more with both versions of restic, S3 and SFTP.

use std::{
    collections::BTreeSet,
    fs,
    io::Write,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use cluster_tests::{CALM, Cluster, Said, binary, until};
use serde_json::Value;

use crate::backup_target::{assert_fails, create, ids};

/// A small file system, until this value is dropped.
pub struct Disk(pub tempfile::TempDir);

impl Disk {
    /// Mounts the file system. Only hosts that start later can see it.
    pub fn new(size: &str) -> Self {
        let folder = tempfile::tempdir_in("/var/tmp").unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(folder.path());
        assert!(mount.status().unwrap().success());
        Self(folder)
    }

    pub fn fill(&self) {
        let mut filler = fs::File::options()
            .create(true)
            .append(true)
            .open(self.0.path().join("filler"))
            .unwrap();
        while filler.write_all(&[1; 4_096]).is_ok() {}
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

/// A cluster of one node with the agents `f/a` and `f/b`, and its target.
pub struct Shop {
    pub cluster: Cluster,
    /// The folder that has the objects of the repository.
    pub folder: PathBuf,
    /// The location, and the options with its credentials.
    pub target: Vec<String>,
    pub variables: Vec<(&'static str, String)>,
    pub password: String,
}

pub fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}

impl Shop {
    pub fn new(disk: &Disk) -> Self {
        let cluster = Cluster::hosts(1).form(1, CALM);
        cluster.ok(&["fleet", "create", "f"]);
        ["f/a", "f/b"].iter().for_each(|agent| create(&cluster, agent, &[]));
        let folder = disk.0.path().join("backups/our shop");
        fs::create_dir_all(&folder).unwrap();
        let target = vec![folder.to_str().unwrap().into()];
        Self { cluster, folder, target, variables: Vec::new(), password: String::new() }
    }

    /// Runs a `backup` command that ends with the location.
    pub fn at_target(&self, command: &str) -> Said {
        let args = ["backup"].into_iter().chain(command.split(' '));
        let args: Vec<&str> = args.chain(self.target.iter().map(String::as_str)).collect();
        let variables: Vec<_> = self.variables.iter().map(|(name, it)| (*name, &**it)).collect();
        self.cluster.on_with(1, &variables, &args, &self.password)
    }

    #[track_caller]
    pub fn keep(&mut self, last: u32) {
        let said = self.at_target(&format!(
            "to --keep-last {last} --keep-hourly 0 --keep-daily 0 --keep-weekly 0"
        ));
        assert_eq!(said.code, 0, "{said:?}");
        self.password = said.out;
    }

    /// Replaces the large file of `f/a`.
    pub fn write(&self, size: &str) {
        let script = format!("head -c {size} /dev/urandom > large");
        self.cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", &script]);
    }

    pub fn largest(&self, kind: &str) -> PathBuf {
        files(&self.folder.join(kind))
            .into_iter()
            .max_by_key(|it| it.metadata().unwrap().len())
            .unwrap()
    }

    /// Returns the column CHECK of `backup list`.
    pub fn marks(&self) -> Vec<String> {
        let listed = self.cluster.ok(&["backup", "list"]);
        listed.lines().skip(1).map(|it| it.split_whitespace().last().unwrap().into()).collect()
    }

    /// Rehearses a restore, and returns the agents whose HOMEs fail.
    #[track_caller]
    pub fn hurt(&self, options: &str) -> Vec<String> {
        let before = files(&self.folder);
        let said = self.at_target(&format!("check {options}-o json --from"));
        assert_eq!(files(&self.folder), before);
        let answer: Value = serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{said:?}"));
        assert_eq!(answer["restorable"], said.code == 0);
        let hurt = answer["homes"].as_array().unwrap().iter().filter(|it| it["restored"] == false);
        hurt.map(|home| home["agent"].as_str().unwrap().into()).collect()
    }

    #[track_caller]
    pub fn assert_repairs(&self, options: &[&str]) {
        let said = self.cluster.cli(&[&["backup", "now"], options].concat());
        assert!(said.code == 0 && said.err.contains("needed a repair"), "{said:?}");
    }

    #[track_caller]
    pub fn assert_status(&self, code: i32, text: &str) {
        let said = self.cluster.cli(&["status"]);
        assert!(said.code == code && said.out.contains(text), "{said:?}");
    }

    /// Loses an object whose data the node still has.
    pub fn lose_and_heal(&mut self) {
        self.write("100k");
        self.keep(20);
        let status = self.cluster.ok(&["status"]);
        fs::remove_file(self.largest("data")).unwrap();
        self.assert_repairs(&[]);
        assert!(status.contains("restore proved: ") && !status.contains("not yet"), "{status}");
        assert_eq!(self.marks(), ["sound", "sound"]);
        self.assert_status(0, "has repaired damage");
        assert!(self.hurt("").is_empty());
    }

    /// Fills the target to its last byte, and leaves by a shorter retention.
    pub fn fill_and_leave(&mut self, disk: &Disk) {
        for _ in 0..2 {
            self.write("3M");
            self.keep(20);
        }
        disk.fill();
        self.write("2M");
        assert_fails(&self.cluster.cli(&["backup", "now"]), "keep fewer backups");
        disk.fill();
        self.keep(1);
        assert_eq!(self.marks(), ["sound"]);
        assert!(self.hurt("").is_empty());
        assert!(self.folder.join("fleet-cluster-reserve-2").exists());
    }
}

#[test]
fn the_next_backup_stores_a_lost_object_again() {
    let disk = Disk::new("8m");
    let mut shop = Shop::new(&disk);
    shop.lose_and_heal();
    let many = [&["backup", "delete"][..], &["1a2b3c4d"; 1_001]].concat();
    assert_fails(&shop.cluster.cli(&many), "BACKUP_IDS_INVALID");

    // The intact parts of a changed object must outlast a repair on a full target.
    let object = shop.largest("data");
    let mut content = fs::read(&object).unwrap();
    content[1_000] ^= 1;
    fs::write(&object, &content).unwrap();
    disk.fill();
    let said = shop.cluster.cli(&["backup", "now", "--read-all"]);
    let is_kept = files(&shop.folder).iter().any(|it| fs::read(it).is_ok_and(|it| it == content));
    assert!(is_kept, "{said:?}");
    assert_fails(&said, "make room");
    assert_eq!(shop.marks(), ["SUSPECT", "SUSPECT"]);
    shop.assert_status(6, "has damage that may hurt any backup");
    fs::remove_file(disk.0.path().join("filler")).unwrap();
    shop.assert_repairs(&[]);

    // Later releases and operators find these files by their names.
    let saved = format!("fleet-cluster-damaged-{}", object.file_name().unwrap().display());
    assert!(fs::read(shop.folder.join(saved)).unwrap() == content);
    for number in 0..3 {
        assert!(shop.folder.join(format!("fleet-cluster-reserve-{number}")).exists());
    }
}

/// Deletes the snapshots of the states, or else those of the HOMEs, of all backups.
fn lose_snapshots(shop: &Shop, of_states: bool) {
    let backups = ids(&shop.cluster);
    for snapshot in files(&shop.folder.join("snapshots")) {
        let name = snapshot.file_name().unwrap().to_str().unwrap();
        if backups.iter().any(|id| name.starts_with(id)) == of_states {
            fs::remove_file(snapshot).unwrap();
        }
    }
}

#[test]
fn status_names_a_loss_that_the_list_has_seen() {
    let disk = Disk::new("8m");
    let mut shop = Shop::new(&disk);
    shop.keep(1);
    lose_snapshots(&shop, false);
    assert_eq!(shop.marks(), ["DAMAGED"]);
    shop.assert_status(6, "BACKUP_DAMAGED");
    shop.assert_status(6, "restore proved: not yet");
    assert_fails(&shop.cluster.cli(&["backup", "delete", "--damaged"]), "no sound backup");

    shop.cluster.ok(&["backup", "now"]);
    assert_eq!(shop.marks(), ["sound"]);
    shop.assert_status(0, "a snapshot of HOMEs is lost");

    lose_snapshots(&shop, true);
    assert!(shop.marks().is_empty());
    shop.assert_status(6, "the latest backup is lost for good");
}

#[test]
fn an_emptied_target_needs_a_new_proof() {
    let disk = Disk::new("8m");
    let mut shop = Shop::new(&disk);
    let proof =
        |shop: &Shop| shop.cluster.json(&["backup", "status"])["status"]["proveTime"].clone();
    shop.keep(1);
    let first = proof(&shop);
    fs::remove_dir_all(&shop.folder).unwrap();
    fs::create_dir(&shop.folder).unwrap();
    assert_fails(&shop.cluster.cli(&["backup", "now"]), "repeat `fleet-cluster backup to`");
    shop.keep(1);
    let second = proof(&shop);
    assert!(first.is_string() && second.is_string(), "{first}, {second}");
    assert_ne!(first, second);
}

#[test]
fn slow_a_vanished_backup_is_named_and_a_deleted_backup_is_not() {
    let disk = Disk::new("8m");
    let mut shop = Shop::new(&disk);
    (0..4).for_each(|_| shop.keep(2));
    shop.cluster.ok(&["backup", "delete", &ids(&shop.cluster)[1]]);
    shop.keep(2);
    assert!(!shop.cluster.ok(&["status"]).contains("damage"));
    let lose = |shop: &Shop, position: usize| {
        let id = ids(&shop.cluster).remove(position);
        let mut all = files(&shop.folder.join("snapshots")).into_iter();
        let state = all.find(|it| it.to_str().unwrap().contains(&format!("snapshots/{id}")));
        fs::remove_file(state.unwrap()).unwrap();
        id
    };
    let id = lose(&shop, 1);
    shop.assert_repairs(&[]);
    shop.assert_status(0, &format!("backups lost for good: 1, such as {id}"));

    lose(&shop, 0);
    shop.cluster.end(1, "KILL");
    shop.cluster.start(1);
    shop.cluster.wait_active(1);
    shop.assert_repairs(&[]);
    assert!(shop.cluster.cli(&["status"]).out.contains("the previous backup is lost for good"));
    let said = shop.cluster.cli(&["backup", "now"]);
    assert!(said.code == 0 && !said.err.contains("repair"), "{said:?}");
}

/// Stands for a restic that outlives its caller, and downloads a file afterwards.
const LATE_RESTIC: &str = r#"#!/bin/sh
scratch=${RESTIC_CACHE_DIR%/*}
ln -s "$scratch" "$0.scratch"
while kill -0 $PPID; do sleep 0.05; done
mkdir -p "$scratch/homes" && echo private >"$scratch/homes/memory"
touch "$0.ended"
"#;

#[test]
fn a_killed_rehearsal_leaves_no_files() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::write(path("restic"), LATE_RESTIC).unwrap();
    fs::set_permissions(path("restic"), fs::Permissions::from_mode(0o700)).unwrap();
    let mut check = Command::new(binary());
    check.args(["backup", "check", "--from"]).arg(folder.path()).stdin(Stdio::piped());
    check.env("PATH", format!("{}:/usr/bin:/bin", folder.path().display()));
    let mut check = check.spawn().unwrap();
    check.stdin.take().unwrap().write_all(b"password\n").unwrap();
    let scratch: PathBuf = until(30, "restic", || path("restic.scratch").read_link().ok());
    assert!(scratch.starts_with("/var/tmp") && scratch.exists(), "{}", scratch.display());
    check.kill().unwrap();
    check.wait().unwrap();
    until(30, "the end of restic", || path("restic.ended").exists().then_some(()));
    until(10, "the removal of the files", || (!scratch.exists()).then_some(()));
}
