//! Everything in a HOME is copied, or named.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::Path,
    time::SystemTime,
};

use fleet_proto::home::KnownFile;
use prost::Message;
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use twox_hash::XxHash3_128;

use super::fixture::{Fixture, Running, assert_same, contents, data_bytes, hard_links, settle};
use crate::{Abilities, Skip, hashes::Hashes};

fn link(fixture: &Fixture, from: &str, to: &str) {
    fs::hard_link(fixture.home.join(from), fixture.home.join(to)).unwrap();
}

#[test]
fn hard_links_stay_links_and_do_not_reach_the_points() {
    let mut fixture = Fixture::watched();
    fixture.write("dir/m", vec![1; 8192]);
    fixture.sync_with(Some(&Running));
    link(&fixture, "dir/m", "a");
    link(&fixture, "dir/m", "z");
    let (round, messages) = fixture.sync_with(Some(&Running));
    assert_eq!((round.bytes, data_bytes(&messages)), (8192, 0));
    fixture.assert_equal();
    let (store, before) = (fixture.store.clone(), contents(&fixture.home));
    store.update_points(SystemTime::now()).unwrap();

    let write = |path: &Path| File::options().write(true).open(path)?.write_all_at(b"X", 0);
    write(&fixture.home.join("z")).unwrap();
    assert_eq!(data_bytes(&fixture.sync_with(Some(&Running)).1), 4096);
    fixture.assert_equal();

    let point = store.points().into_iter().find(|it| it.name.starts_with("hourly-")).unwrap().name;
    for state in ["copy", &point] {
        store.install(state, fixture.label(2)).unwrap();
        assert_eq!(hard_links(store.home()), hard_links(&fixture.home));
        assert_eq!(fs::metadata(store.home().join("a")).unwrap().nlink(), 3);
        write(&store.home().join("a")).unwrap();
        assert_same(&before, &contents(store.open(&point).unwrap().path()));
    }
}

#[test]
fn a_name_that_gets_an_equal_file_of_its_own_is_no_link_any_more() {
    for (name, forgets) in [("a", false), ("b", false), ("a", true), ("b", true)] {
        let mut fixture = Fixture::watched();
        // An empty file has no blocks whose arrival would separate the names.
        fixture.write("a", "");
        link(&fixture, "a", "b");
        fixture.sync_with(Some(&Running));
        let modified = fs::metadata(fixture.home.join(name)).unwrap().modified().unwrap();
        fixture.write("new", "");
        File::open(fixture.home.join("new")).unwrap().set_modified(modified).unwrap();
        fs::rename(fixture.home.join("new"), fixture.home.join(name)).unwrap();
        fixture.base *= u64::from(!forgets);
        fixture.sync_with(Some(&Running));
        fixture.assert_equal();
    }
}

/// Returns a fixture on a disk, because older kernels have no attributes in memory.
fn on_disk() -> Fixture {
    Fixture::inside(tempfile::tempdir().unwrap())
}

fn set(path: &Path, value: &[u8]) {
    setxattr(path, "user.k", value, XattrFlags::empty()).unwrap();
}

fn get(path: &Path) -> Option<String> {
    let mut value = [0_u8; 16];
    let length = getxattr(path, "user.k", &mut value[..]).ok()?;
    String::from_utf8(value[..length].to_vec()).ok()
}

#[test]
fn extended_attributes_follow() {
    let mut fixture = on_disk();
    fixture.write("dir/file", "1");
    let (home, copy, store) = (fixture.home.clone(), fixture.copy(), fixture.store.clone());
    let both = |root: &Path| ["dir", "dir/file"].map(|name| get(&root.join(name)));
    let (old, new) = (Some("old".to_owned()), Some("new".to_owned()));
    ["dir", "dir/file"].iter().for_each(|name| set(&home.join(name), b"old"));
    settle();
    fixture.sync();
    store.update_points(SystemTime::now()).unwrap();
    set(&home.join("dir/file"), b"new");
    removexattr(home.join("dir"), "user.k").unwrap();
    fixture.sync();
    assert_eq!(both(&copy), [None, new]);
    let point = store.points().into_iter().find(|it| it.name.starts_with("daily-")).unwrap();
    store.install(&point.name, fixture.label(2)).unwrap();
    assert_eq!(both(store.home()), [old.clone(), old]);
    assert_eq!(fixture.index.left_out(), [""; 0]);
}

#[test]
fn a_disk_without_extended_attributes_gets_none() {
    let mut fixture = on_disk();
    fixture.reader = Abilities { takes_extended_attributes: false };
    fixture.write("c", "2");
    set(&fixture.home.join("c"), b"value");
    let (_, messages) = fixture.sync();
    for change in messages.iter().flat_map(|message| &message.changes) {
        assert!(change.extended.is_none());
    }
    assert_same(&contents(&fixture.home), &contents(&fixture.copy()));
    assert_eq!(fixture.index.left_out(), ["c (only its extended attributes)"]);
}

fn known(fixture: &Fixture) -> Vec<KnownFile> {
    let mut files = Vec::new();
    let mut add = |known: fleet_proto::home::KnownFiles| {
        files.extend(known.files);
        Ok(())
    };
    fixture.store.receive(fixture.uid).unwrap().known(&mut add).unwrap();
    files
}

#[test]
fn a_list_names_holes_and_equals_a_list_with_hashes_of_zeros() {
    let mut fixture = Fixture::new();
    let data = [vec![1; 4096], vec![0; 4096], vec![2; 4096], vec![0; 10]];
    fixture.write("file", data.concat());
    fixture.sync();
    let hashes = data.map(|block| XxHash3_128::oneshot(&block).to_le_bytes());
    let file = KnownFile { path: "file".into(), size: 12_298, ..KnownFile::default() };
    let with_zeros = KnownFile { hashes: hashes.concat(), ..file.clone() };
    let data_hashes = [hashes[0], hashes[2]].concat();
    let with_holes = KnownFile { holes: vec![1, 1, 3, 1], data_hashes, ..file };
    assert_eq!(Hashes::from_known(&with_zeros).unwrap(), Hashes::from_known(&with_holes).unwrap());
    assert_eq!(known(&fixture), [with_holes]);
    fixture.base = 0;
    let changes = fixture.sync().1.into_iter().flat_map(|message| message.changes);
    assert_eq!(changes.flat_map(|change| change.blocks).count(), 0);
}

#[test]
fn holes_take_no_room_in_lists_or_in_the_index() {
    let mut fixture = Fixture::new();
    let file = File::create(fixture.home.join("sparse")).unwrap();
    file.set_len(48 << 20).unwrap();
    file.write_all_at(b"data", 1 << 20).unwrap();
    fixture.sync();
    assert!(known(&fixture)[0].encoded_len() < 64);
    for base in [fixture.base, 0] {
        fixture.base = base;
        assert_eq!(data_bytes(&fixture.sync().1), 0);
        let entry = fixture.index.files.get(b"sparse").unwrap();
        assert_eq!(entry.hashes.as_ref().unwrap().len(), 1);
    }
}

#[test]
fn only_directories_keep_a_set_id_bit() {
    let mut fixture = Fixture::new();
    fixture.write("dir/program", "1");
    fs::set_permissions(fixture.home.join("dir"), Permissions::from_mode(0o2770)).unwrap();
    fs::set_permissions(fixture.home.join("dir/program"), Permissions::from_mode(0o6755)).unwrap();
    fixture.sync();
    let mode = |name| fs::metadata(fixture.copy().join(name)).unwrap().mode() & 0o7777;
    assert_eq!((mode("dir"), mode("dir/program")), (0o2770, 0o755));
    let left_out = ["dir/program (only its set-id bits, access list or capabilities)"];
    assert_eq!(fixture.index.left_out(), left_out);
}

#[test]
fn shm_is_skipped_only_beside_its_database() {
    let mut fixture = Fixture::new();
    fixture.skip = Skip::new(&["*-shm".into()]).unwrap();
    for name in ["db", "db-shm", "node", "node-shm/index.js", "posix-shm", "dir/file", "dir-shm"] {
        fixture.write(name, "1");
    }
    fixture.sync();
    fs::remove_file(fixture.home.join("db-shm")).unwrap();
    assert!(contents(&fixture.home).keys().eq(contents(&fixture.copy()).keys()));
}

#[test]
fn the_names_of_what_is_left_out_are_few_current_and_harmless() {
    let mut fixture = Fixture::watched();
    fixture.skip = Skip::new(&["*.log".into()]).unwrap();
    (0..12).for_each(|index| fixture.write(&format!("dir/\x1b{index:02}.log"), ""));
    fixture.sync_with(Some(&Running));
    let left_out = fixture.index.left_out();
    assert_eq!(left_out[0], "dir/\\u{1b}00.log (skipped by the runtime)");
    assert_eq!(left_out[10..], ["2 more"]);
    fs::rename(fixture.home.join("dir"), fixture.home.with_file_name("outside")).unwrap();
    fixture.sync_with(Some(&Running));
    assert_eq!(fixture.index.left_out(), [""; 0]);
}
