//! No write uses the reserve of a disk, and no deletion needs room.

use std::{
    fs,
    os::unix::fs::{FileExt, symlink},
    time::SystemTime,
};

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, mkdirat, openat};

use super::{
    fixture::{Fixture, contents},
    power_cuts::Disk,
};
use crate::{
    Homes, Skip, StoreError,
    room::{Purpose, Room, available},
    tree::Tree,
};

const MIB: usize = 1 << 20;

/// Runs a test with a store on a small ext4, and on a small XFS.
fn on_small_disks(test: impl Fn(&Disk, &mut Fixture)) {
    for kind in ["ext4", "xfs"] {
        println!("{kind}");
        let disk = Disk::new(kind);
        let mut fixture = Fixture::new();
        fixture.store = Homes::new(&disk.root()).of(&"sales/alice".parse().unwrap());
        test(&disk, &mut fixture);
    }
}

/// Takes room on a disk, and returns whether the disk had that room.
fn take(disk: &Disk, bytes: u64) -> bool {
    let file =
        fs::File::options().append(true).create(true).open(disk.root().join("ballast")).unwrap();
    fallocate(&file, FallocateFlags::empty(), file.metadata().unwrap().len(), bytes).is_ok()
}

/// Fills a disk until the cluster may write only `mib` more.
fn leave(disk: &Disk, mib: u64) {
    assert!(take(disk, available(&disk.root()) - (mib << 20)));
}

/// Fills a disk until not even root can make a directory.
fn fill(disk: &Disk) {
    for shift in (12..28).rev() {
        while take(disk, 1 << shift) {}
    }
    while fs::create_dir(disk.root().join(rand::random::<u64>().to_string())).is_ok() {}
}

fn try_sync(fixture: &mut Fixture) -> Result<(), StoreError> {
    let mut receiver = fixture.receive();
    for message in fixture.read(None).unwrap().1 {
        receiver.add(message)?;
    }
    receiver.finish().map(drop)
}

/// Asserts that an operation is refused for its size, and leaves nothing behind.
#[track_caller]
fn assert_refused<T>(disk: &Disk, operation: impl FnOnce() -> Result<T, StoreError>) {
    let before = Room::at(&disk.root()).used;
    let error = operation().err();
    assert!(matches!(error, Some(StoreError::NoRoom(_))), "{error:?}");
    // XFS frees the blocks of deleted files in the background.
    let began = std::time::Instant::now();
    while Room::at(&disk.root()).used > before + MIB as u64 / 2 {
        assert!(began.elapsed().as_secs() < 30, "the room is not given back");
        std::thread::yield_now();
    }
}

#[test]
#[ignore = "needs root"]
fn copies_journals_and_imports_are_admitted_by_size() {
    on_small_disks(|disk, fixture| {
        leave(disk, 8);
        fixture.write("large", vec![1; 10 * MIB]);
        assert_refused(disk, || try_sync(fixture));
        let mut archive = Vec::new();
        fixture.source().export(&mut archive).unwrap();
        assert_refused(disk, || {
            fixture.store.import(&mut &archive[..], u64::MAX, fixture.label(1))
        });

        fixture.write("large", "small");
        try_sync(fixture).unwrap();
        let before = contents(&fixture.copy());
        // The journal alone is too large, and then the journal together with the file.
        for mib in [10, 5] {
            fixture.write("large", vec![2; mib * MIB]);
            assert_refused(disk, || try_sync(fixture));
            assert!(contents(&fixture.copy()) == before);
        }
        fixture.write("large", vec![2; 2 * MIB]);
        try_sync(fixture).unwrap();
        fixture.store.update_points(SystemTime::now()).unwrap();
        assert!(fixture.store.point_names().is_empty());

        assert!(take(disk, 16 << 20) && fixture.store.room().is_short(false));
        fs::remove_file(fixture.home.join("large")).unwrap();
        fixture.write("note", "a deletion passes while the reserve is in use");
        try_sync(fixture).unwrap();
        fixture.assert_equal();
    });
}

#[test]
#[ignore = "needs root"]
fn a_file_that_a_point_shares_counts_with_its_whole_size() {
    on_small_disks(|disk, fixture| {
        fixture.write("large", vec![1; 6 * MIB]);
        fixture.sync();
        fixture.store.update_points(SystemTime::now()).unwrap();
        let point = fixture.store.point_names().remove(0);
        leave(disk, 4);
        let file = fs::File::options().write(true).open(fixture.home.join("large")).unwrap();
        file.write_all_at(b"x", 0).unwrap();
        assert_refused(disk, || try_sync(fixture));
        assert_refused(disk, || fixture.store.install(&point, fixture.label(2)));
        fixture.store.writing_for(Purpose::Start).install("copy", fixture.label(2)).unwrap();
        assert_refused(disk, || fixture.store.save(&Skip::default()));
    });
}

#[test]
#[ignore = "needs root"]
fn deleting_needs_no_room() {
    on_small_disks(|disk, fixture| {
        fixture.write("a/b/c", "text");
        fixture.sync();
        fixture.store.update_points(SystemTime::now()).unwrap();
        fixture.write("large", vec![1; 2 * MIB]);
        let mut receiver = fixture.receive();
        fixture.read(None).unwrap().1.into_iter().for_each(|it| receiver.add(it).unwrap());
        let work = crate::store::Work::start(&fixture.store).unwrap();
        receiver.journal.unwrap().complete(&work, receiver.began).unwrap();
        drop(work);
        // These HOMEs have no trash yet, and are deeper than any path.
        let [bare, parked] = ["sales/bare", "sales/parked"].map(|name| {
            let store = Homes::new(&disk.root()).of(&name.parse().unwrap());
            fs::create_dir_all(store.home()).unwrap();
            let mut directory = Tree::new(store.home()).unwrap().directory(b"").unwrap();
            for _ in 0..30 {
                mkdirat(&directory, "d".repeat(200), Mode::RWXU).unwrap();
                directory =
                    openat(&directory, "d".repeat(200), OFlags::RDONLY, Mode::empty()).unwrap();
            }
            store
        });
        parked.label_home(fixture.label(1)).unwrap();

        fill(disk);
        parked.remove_files(&["d*".into()]).unwrap();
        assert!(parked.list_files("").unwrap().is_empty());
        for store in [&bare, &fixture.store] {
            fill(disk);
            assert!(fixture.store.recover().unwrap_err().lacks_room());
            store.erase(u32::MAX).unwrap();
            assert!(store.points().is_empty() && !store.path("").exists());
        }
    });
}

#[test]
fn an_older_state_becomes_a_point_and_loses_only_its_skipped_files() {
    let mut fixture = Fixture::new();
    fixture.write("app/cache/large", "made again");
    fixture.write("app/memory", "only here");
    fixture.sync();
    let store = &fixture.store;
    assert!(
        !store.drop_copy(fixture.uid, 2).unwrap() && !store.drop_copy(fixture.uid + 1, 1).unwrap()
    );
    store.drop_leftovers().unwrap();
    store.install("copy", fixture.label(2)).unwrap();
    assert!(!store.retire_older(fixture.uid, 2).unwrap());
    assert!(store.retire_older(fixture.uid, 3).unwrap());
    let name = store.point_names().remove(0);
    assert!(store.trim_point(&name, &Skip::new(&["app/cache".into()]).unwrap()).unwrap());
    let open = store.open(&name).unwrap();
    assert!(open.path().join("app/memory").exists() && !open.path().join("app/cache").exists());
    assert!(!store.drop_points(&store.made_points()).unwrap(), "another node reads the point");
}

#[test]
fn only_files_below_home_are_listed_and_removed() {
    let mut fixture = Fixture::new();
    for path in ["d/a.iso", "d/b.iso", "d/c.txt", "memory"] {
        fixture.write(path, "text");
    }
    symlink(&fixture.home, fixture.home.join("link")).unwrap();
    fixture.sync();
    let store = &fixture.store;
    store.install("copy", fixture.label(2)).unwrap();
    let names =
        |directory| Vec::from_iter(store.list_files(directory).unwrap().into_iter().map(|it| it.0));
    for path in ["", ".", "/memory", "../alice/memory", "link/memory", "none", "d/*.gz", "a\0/b"] {
        let removed = store.remove_files(&["memory".into(), path.into()]);
        assert!(matches!(removed, Err(StoreError::InvalidPath { .. })), "{path}: {removed:?}");
    }
    assert!(store.list_files("link").is_err() && store.list_files("..").is_err());
    assert_eq!(names(""), ["d/", "link", "memory"]);
    store.remove_files(&["./d/*.iso".into(), "link/".into()]).unwrap();
    assert_eq!(names("d"), ["d/c.txt"]);
    assert!(fixture.home.join("memory").exists());
}

#[test]
#[ignore = "needs root"]
fn a_copy_that_lacks_the_room_to_become_the_home_keeps_its_points() {
    on_small_disks(|disk, fixture| {
        fixture.write("memory", "old");
        fixture.sync();
        fixture.store.update_points(SystemTime::now()).unwrap();
        fixture.write("large", vec![1; 6 * MIB]);
        fixture.sync();
        let store = &fixture.store;
        assert!(store.unshared_copy_bytes() >= 6 << 20);
        store.update_points(SystemTime::now() + std::time::Duration::from_secs(4_000)).unwrap();
        assert_eq!(store.unshared_copy_bytes(), 0);
        let points: Vec<String> = store.point_names();

        leave(disk, 4);
        assert_refused(disk, || store.install("copy", fixture.label(2)));
        assert_eq!(store.point_names(), points);
        store.remove_points().unwrap();
        store.install("copy", fixture.label(2)).unwrap();
    });
}
