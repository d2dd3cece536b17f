//! Damage in a copy or in a HOME is found, and never replaces the sound side.

use std::{
    fs,
    os::unix::fs::{FileExt, symlink},
    path::Path,
    time::{Duration, SystemTime},
};

use super::fixture::{Fixture, data_bytes, settle};
use crate::{Digests, Index, Pace, Skip, SourceError, attributes::Attributes};

const DAY: Duration = Duration::from_secs(24 * 3_600);

fn copied() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.write("notes/memory", [7; 9_000]);
    fixture.write("empty", "");
    symlink("notes/memory", fixture.home.join("link")).unwrap();
    settle();
    fixture.sync();
    fixture
}

fn overwrite(tree: &Path) {
    fs::File::options()
        .write(true)
        .open(tree.join("notes/memory"))
        .unwrap()
        .write_all_at(b"oops", 5_000)
        .unwrap();
}

#[test]
fn each_damage_of_a_copy_is_found_and_the_next_round_repairs_it() {
    let damages: [fn(&Path); 5] = [
        overwrite,
        |copy| fs::remove_file(copy.join("empty")).unwrap(),
        |copy| fs::write(copy.join("empty"), [0]).unwrap(),
        |copy| fs::rename(copy.join("notes"), copy.join("nodes")).unwrap(),
        |copy| {
            fs::remove_file(copy.join("link"))
                .and_then(|()| symlink("other", copy.join("link")))
                .unwrap()
        },
    ];
    for damage in damages {
        let mut fixture = copied();
        let known = &mut fixture.store.read_ahead(Pace::Slow);
        assert_eq!(fixture.store.check_copy(known).unwrap(), Some(true));
        damage(&fixture.copy());
        assert_eq!(fixture.store.check_copy(known).unwrap(), Some(false));
        assert!(fixture.store.copy_label().unwrap().is_damaged);
        fixture.sync();
        assert!(!fixture.store.copy_label().unwrap().is_damaged);
        fixture.assert_equal();
    }
}

#[test]
fn an_earlier_state_that_shares_a_damaged_file_stays_marked_after_the_repair() {
    let mut fixture = copied();
    let sound = fixture.store.copy_label().unwrap().digest.unwrap();
    fixture.store.update_points(SystemTime::now()).unwrap();
    let name = fixture.store.point_names().remove(0);
    fixture.store.check_state(&fixture.store.open(&name).unwrap()).unwrap();
    overwrite(&fixture.copy());
    fixture.store.check_copy(&mut Digests::default()).unwrap();
    fixture.sync();

    let point = fixture.store.open(&name).unwrap();
    assert!(fixture.store.check_state(&point).unwrap_err().to_string().contains("is damaged"));
    assert_eq!(fixture.store.digest_to_pass(&point, 1), sound);
}

#[test]
fn the_stored_digest_of_a_tree_never_changes() {
    assert_eq!(copied().store.copy_label().unwrap().digest, Some(5_883_110_625_637_308_637));
}

/// Returns the digests of a HOME whose disk has damaged a file, and left its times alone.
fn rot(fixture: &Fixture, home: &Path) -> Digests {
    overwrite(home);
    let about = Attributes::new(&rustix::fs::stat(home.join("notes/memory")).unwrap());
    let mut stored = Digests::default();
    stored.add(&about, fixture.index.files.get(b"notes/memory").unwrap().content);
    stored
}

#[test]
fn a_rotten_file_neither_replaces_its_sound_copy_nor_gets_a_new_copy() {
    let mut fixture = copied();
    let stored = rot(&fixture, &fixture.home);
    fixture.write("new", "abc");
    // After a restart, the daemon compares all files with the keeper's list.
    fixture.base = 0;
    drop(fixture.receive());
    let mut index = std::mem::take(&mut fixture.index);
    let mut source = fixture.source();
    source.stored = stored;
    let mut sent = Vec::new();
    let mut send = |changes| {
        sent.push(fleet_proto::home::SyncResponse { changes, ..Default::default() });
        Ok(())
    };
    source.sync(&mut index, None, &mut send).unwrap();
    assert_eq!(data_bytes(&sent), 3);
    let first = source.sync(&mut Index::default(), None, &mut |_| Ok(()));
    assert!(matches!(first, Err(SourceError::Damaged { path }) if path == "notes/memory"));
}

#[test]
fn a_check_of_a_home_tells_rot_from_a_write() {
    let fixture = copied();
    let store = &fixture.store;
    store.install("copy", fixture.label(2)).unwrap();
    let check = |line| store.check_home(&Skip::default(), line, SystemTime::now() + DAY).unwrap();
    assert_eq!(check(1), None);
    assert_eq!(store.stored_digests(1).0.len(), 2);
    settle();
    let stored = rot(&fixture, store.home());
    assert_eq!(check(1), None, "the times show a write");
    fs::write(store.path("digests.json"), serde_json::to_vec(&(1, stored)).unwrap()).unwrap();
    for _ in 0..2 {
        assert_eq!(check(1).as_deref(), Some("notes/memory"));
    }
    assert_eq!(check(2), None, "the machine has booted");
}

#[test]
fn a_left_home_expires_after_a_week_unless_it_has_writes_of_its_own() {
    for has_own_write in [false, true] {
        let fixture = copied();
        let store = &fixture.store;
        store.install("copy", fixture.label(2)).unwrap();
        store.note_served(SystemTime::now()).unwrap();
        settle();
        if has_own_write {
            overwrite(store.home());
        }
        for days in [0, 400] {
            store.note_superseded(SystemTime::now() + DAY * days, || true).unwrap();
            assert!(store.home().exists(), "the clock has only stepped");
        }
        store.pretend_running(DAY * 8);
        for (days, is_unused) in [(6, true), (8, false)] {
            store.note_superseded(SystemTime::now() + DAY * days, || is_unused).unwrap();
            assert!(store.home().exists());
        }
        store.note_superseded(SystemTime::now() + DAY * 8, || true).unwrap();
        assert_eq!(store.home().exists(), has_own_write);
        assert_eq!(store.path("").exists(), has_own_write);
    }
}
