//! A power cut loses nothing that a copy has, or that a label promises.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant, SystemTime},
};

use tempfile::TempDir;

use super::fixture::{Fixture, assert_same, contents, settle};
use crate::Homes;

/// A file system of its own, in an image.
pub(super) struct Disk {
    dir: TempDir,
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Disk {
    pub(super) fn new(kind: &str) -> Self {
        let disk = Self { dir: tempfile::tempdir().unwrap() };
        // XFS needs at least 300 MB. The image is sparse.
        fs::File::create(disk.image()).unwrap().set_len(320 << 20).unwrap();
        // A copy that shares the blocks of its original would be on disk without a sync.
        let options: &[&str] = if kind == "xfs" { &["-q", "-m", "reflink=0"] } else { &["-q"] };
        run(Command::new(format!("mkfs.{kind}")).args(options).arg(disk.image()));
        fs::create_dir(disk.root()).unwrap();
        disk.mount();
        disk
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    pub(super) fn root(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    fn mount(&self) {
        run(Command::new("mount").args(["-o", "loop"]).args([self.image(), self.root()]));
    }

    /// Loses everything that is only in memory, and mounts the file system again.
    fn cut_power(&self) {
        self.shut_down();
        self.mount_again();
    }

    fn shut_down(&self) {
        let device = |path: &Path| rustix::fs::stat(path).unwrap().st_dev;
        assert_ne!(device(&self.root()), device(self.dir.path()), "the image is not mounted");
        // Without `-f`, the file system does not write its journal first. ext4 knows the call, too.
        run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(self.root()));
    }

    fn mount_again(&self) {
        run(Command::new("umount").arg("--lazy").arg(self.root()));
        // Namespaces of other tests may have the mount, and only its removed directory ends that.
        // Otherwise the next mount would get the file system that was shut down.
        fs::remove_dir(self.root()).unwrap();
        fs::create_dir(self.root()).unwrap();
        let mut devices = Command::new("losetup");
        devices.arg("--associated").arg(self.image());
        let began = Instant::now();
        while !devices.output().unwrap().stdout.is_empty() {
            assert!(began.elapsed() < Duration::from_secs(30), "the image is still in use");
        }
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.root()).status();
    }
}

/// Runs `test` on ext4 and XFS, with few files, which are synced one by one, and with many.
fn on_each_disk(test: impl Fn(&Disk, u32)) {
    for kind in ["ext4", "xfs"] {
        for files in [3, 150] {
            println!("{files} files on {kind}");
            test(&Disk::new(kind), files);
        }
    }
}

fn write_files(fixture: &Fixture, files: u32, text: &str) {
    for index in 0..files {
        fixture.write(&format!("dir/{text}/{index}"), text.repeat(2_000));
    }
    fixture.write("rewritten", text);
    symlink("rewritten", fixture.home.join(format!("link-{text}"))).unwrap();
}

/// Returns a fixture whose copy is on `disk`.
fn keeping_on(disk: &Disk) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.store = Homes::new(&disk.root()).of(&"sales/alice".parse().unwrap());
    fixture
}

#[test]
#[ignore = "needs root"]
fn a_home_is_not_behind_its_copy() {
    on_each_disk(|disk, files| {
        let mut fixture = Fixture::new();
        fixture.home = disk.root().join("home");
        write_files(&fixture, files, "first");
        fixture.sync();
        write_files(&fixture, files, "second");
        fs::remove_file(fixture.home.join("dir/first/0")).unwrap();
        fixture.sync();
        fs::write(disk.root().join("unsynced"), "lost").unwrap();
        disk.cut_power();
        fixture.assert_equal();
        let unsynced = fs::read(disk.root().join("unsynced")).unwrap_or_default();
        assert_ne!(unsynced, b"lost", "the cut loses nothing");
    });
}

/// Each change has its own cut, because a later sync would save the earlier changes, too.
#[test]
#[ignore = "needs root"]
fn both_nodes_have_a_change_from_the_moment_at_which_it_is_safe() {
    let changes: [fn(&Fixture); 3] = [
        |fixture| fixture.write("dir/first/0", "in place"),
        |fixture| fs::remove_file(fixture.home.join("dir/first/1")).unwrap(),
        |fixture| write_files(fixture, 9, "second"),
    ];
    for kind in ["ext4", "xfs"] {
        let source = Disk::new(kind);
        let keeper = Disk::new(kind);
        let mut fixture = keeping_on(&keeper);
        fixture.home = source.root().join("home");
        write_files(&fixture, 3, "first");
        for change in changes {
            settle();
            fixture.sync();
            change(&fixture);
            let acknowledged = contents(&fixture.home);
            let mut receiver = fixture.receive();
            for message in fixture.read(None).unwrap().1 {
                receiver.add(message).unwrap();
            }
            assert!(receiver.finish_with(|| keeper.shut_down()).is_err(), "nothing was left to do");
            keeper.mount_again();
            source.cut_power();
            assert_same(&acknowledged, &contents(&fixture.home));
            assert_same(&acknowledged, &contents(fixture.store.open("copy").unwrap().path()));
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_deferred_round_is_on_disk_although_it_is_not_applied() {
    for kind in ["ext4", "xfs"] {
        let keeper = Disk::new(kind);
        let mut fixture = keeping_on(&keeper);
        write_files(&fixture, 3, "first");
        fixture.sync();
        fixture.is_awaited = true;
        // The first round makes the journal, and the others join it.
        for rounds in [1, 3] {
            for round in 0..rounds {
                write_files(&fixture, 2, &format!("{round} of {rounds}"));
                fixture.sync();
            }
            assert!(fixture.store.has_journal());
            keeper.cut_power();
            assert_eq!(fixture.store.copy_label().unwrap().base, fixture.base);
            fixture.assert_equal();
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_copy_and_its_points_are_whole() {
    on_each_disk(|disk, files| {
        let mut fixture = keeping_on(disk);
        write_files(&fixture, files, "first");
        fixture.sync();
        fixture.store.update_points(SystemTime::now()).unwrap();
        let first = contents(&fixture.home);
        write_files(&fixture, files, "second");
        // The copy shares this file with the points, and only its time changes.
        let shared = fs::File::open(fixture.home.join("dir/first/0")).unwrap();
        shared.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        fixture.sync();
        disk.cut_power();
        fixture.store.recover().unwrap();
        fixture.assert_equal();
        assert_eq!(fixture.store.copy_label().unwrap().base, fixture.base);
        let mut points = fixture.store.points().into_iter();
        let hourly = points.find(|point| point.name.starts_with("hourly-")).unwrap();
        assert_same(&first, &contents(fixture.store.open(&hourly.name).unwrap().path()));
    });
}

#[test]
#[ignore = "needs root"]
fn an_installed_or_imported_home_is_whole() {
    on_each_disk(|disk, files| {
        let mut fixture = keeping_on(disk);
        write_files(&fixture, files, "first");
        fixture.sync();
        let store = fixture.store.clone();
        store.update_points(SystemTime::now()).unwrap();
        store.install("copy", fixture.label(2)).unwrap();
        disk.cut_power();
        assert_eq!(store.home_label(), Some(fixture.label(2)));
        assert_same(&contents(&fixture.home), &contents(store.home()));

        write_files(&fixture, files, "second");
        let mut archive = Vec::new();
        fixture.source().export(&mut archive).unwrap();
        store.import(&mut archive.as_slice(), u64::MAX, fixture.label(3)).unwrap();
        let imported = contents(store.home());
        disk.cut_power();
        assert_eq!(store.home_label(), Some(fixture.label(3)));
        assert_same(&imported, &contents(store.home()));
    });
}
