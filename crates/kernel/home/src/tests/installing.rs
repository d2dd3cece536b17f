//! Copies and points become HOMEs, and HOMEs become points and copies.

use std::{
    fs::{self, File},
    os::unix::fs::{FileExt, MetadataExt},
    time::SystemTime,
};

use super::fixture::{Fixture, assert_same, contents, data_bytes};
use crate::StoreError;

#[test]
fn an_installed_copy_is_the_home() {
    let mut fixture = Fixture::new();
    fixture.write("a/b", "content");
    fixture.sync();
    let expected = contents(&fixture.home);
    let store = fixture.store.clone();
    assert_eq!((store.home_label(), store.copy_label().unwrap().generation), (None, 1));
    assert_eq!(store.install("copy", fixture.label(2)).unwrap(), None);
    assert_same(&expected, &contents(store.home()));
    assert_eq!((store.home_label(), store.copy_label()), (Some(fixture.label(2)), None));
    let again = store.install("copy", fixture.label(3));
    assert!(matches!(again, Err(StoreError::NoState { .. })));
}

#[test]
fn a_replaced_home_outlasts_any_number_of_moves() {
    let mut fixture = Fixture::new();
    fixture.write("file", "of the backup");
    let store = fixture.store.clone();
    fs::create_dir_all(store.home()).unwrap();
    fs::write(store.home().join("file"), "precious").unwrap();
    store.label_home(fixture.label(1)).unwrap();
    fixture.sync();
    let replaced = store.restore("copy", fixture.label(2)).unwrap().unwrap();
    for generation in 3..16 {
        store.leave_all().unwrap();
        fs::create_dir_all(store.home()).unwrap();
        fs::write(store.home().join("file"), "moved").unwrap();
        store.label_home(fixture.label(generation)).unwrap();
    }
    let mut made = store.made_points();
    // States of the same millisecond would count as one.
    made.iter_mut().for_each(|it| it.at_ms = it.generation);
    let wanted = crate::retained(made.iter(), fleet_types::Timestamp(0));
    assert!(wanted.len() == 11 && wanted.iter().any(|it| it.name == replaced), "{wanted:?}");
    store.update_points(SystemTime::now()).unwrap();
    assert_eq!(store.made_points().len(), 11);
    let label = fs::read_to_string(store.path("points").join(format!("{replaced}.json")));
    assert!(label.unwrap().ends_with(r#","bytes":0,"base":0,"is_replaced":true}"#));
    store.install(&replaced, fixture.label(16)).unwrap();
    assert_eq!(fs::read(store.home().join("file")).unwrap(), b"precious");
}

#[test]
fn the_replaced_home_becomes_a_point() {
    let mut fixture = Fixture::new();
    fixture.write("file", "new");
    let store = fixture.store.clone();
    fs::create_dir_all(store.home()).unwrap();
    fs::write(store.home().join("file"), "old").unwrap();
    store.label_home(fixture.label(5)).unwrap();
    drop(fixture.receive());
    assert_eq!(store.home_label(), Some(fixture.label(5)), "an interrupted update changes nothing");
    fixture.sync();
    // The update has already made a point of the HOME that the agent had left.
    assert!(!store.home().exists());
    let left = store.points().into_iter().find(|point| point.name.starts_with("left-")).unwrap();
    assert_eq!((left.generation, left.uid), (5, fixture.uid));
    assert_eq!(store.install("copy", fixture.label(6)).unwrap(), Some(left.name.clone()));
    assert_eq!(fs::read(store.home().join("file")).unwrap(), b"new");

    let replaced = store.install(&left.name, fixture.label(7)).unwrap().unwrap();
    assert_eq!(fs::read(store.home().join("file")).unwrap(), b"old");
    assert_eq!(store.home_label(), Some(fixture.label(7)));
    store.install(&replaced, fixture.label(8)).unwrap();
    assert_eq!(fs::read(store.home().join("file")).unwrap(), b"new");
    assert!(store.install("left-1", fixture.label(9)).is_err());
    assert!(store.install("home", fixture.label(9)).is_err());
}

#[test]
fn a_copy_starts_from_the_home_that_the_agent_left() {
    let mut fixture = Fixture::new();
    fixture.write("large", vec![7; 1 << 20]);
    fixture.write("changing", "1");
    fixture.sync();
    fixture.store.install("copy", fixture.label(2)).unwrap();
    fs::write(fixture.store.home().join("changing"), "on this node").unwrap();
    fixture.write("changing", "2");

    let (_, messages) = fixture.sync();
    assert_eq!(data_bytes(&messages), 1);
    fixture.assert_equal();
    assert!(!fixture.store.home().exists());
    let mut points = fixture.store.points().into_iter();
    let point = points.find(|point| point.name.starts_with("left-")).unwrap();
    let open = fixture.store.open(&point.name).unwrap();
    assert_eq!(fs::read(open.path().join("changing")).unwrap(), b"on this node");
}

#[test]
fn a_copy_can_start_from_an_empty_home() {
    let mut fixture = Fixture::new();
    fs::create_dir_all(fixture.store.home()).unwrap();
    fixture.store.label_home(fixture.label(1)).unwrap();
    fixture.write("new", "1");
    fixture.sync();
    fixture.assert_equal();
    assert_eq!(fixture.store.home_label(), None);
}

#[test]
fn points_do_not_change_with_the_home_or_the_copy() {
    let mut fixture = Fixture::new();
    fixture.write("file", "first");
    fixture.write("dir/other", "first");
    std::os::unix::fs::symlink("file", fixture.home.join("link")).unwrap();
    fixture.sync();
    let expected = contents(&fixture.home);
    let store = fixture.store.clone();
    store.update_points(SystemTime::now()).unwrap();
    let names: Vec<_> = store.points().into_iter().map(|point| point.name).collect();
    assert_eq!(names.len(), 3, "{names:?}");
    let check = || {
        for name in names.iter().filter(|name| *name != "copy") {
            assert_same(&expected, &contents(store.open(name).unwrap().path()));
        }
    };
    check();
    let write = |path: std::path::PathBuf| {
        File::options().write(true).open(path).unwrap().write_all_at(b"X", 0).unwrap();
    };
    write(fixture.home.join("file"));
    File::open(fixture.home.join("dir/other")).unwrap().set_modified(SystemTime::now()).unwrap();
    fixture.sync();
    fixture.assert_equal();
    check();
    store.install("copy", fixture.label(2)).unwrap();
    write(store.home().join("file"));
    write(store.home().join("dir/other"));
    check();
    store
        .install(names.iter().find(|name| name.starts_with("daily-")).unwrap(), fixture.label(3))
        .unwrap();
    assert_same(&expected, &contents(store.home()));
    write(store.home().join("file"));
    check();
}

#[test]
fn a_copy_of_an_earlier_agent_stays_until_the_new_copy_is_complete() {
    let mut fixture = Fixture::new();
    fixture.write("file", "1");
    fixture.sync();
    // Only root could write files for another uid, so the label gets the other uid.
    let label = fixture.copy().with_file_name("copy.json");
    let uid = |uid: u32| format!("\"uid\":{uid}");
    let earlier =
        fs::read_to_string(&label).unwrap().replace(&uid(fixture.uid), &uid(fixture.uid + 1));
    fs::write(label, earlier).unwrap();
    fixture.write("file", "2");

    let mut receiver = fixture.receive();
    receiver.add(fixture.read(None).unwrap().1.remove(0)).unwrap();
    drop(receiver);
    assert_eq!(fixture.store.copy_label().unwrap().uid, fixture.uid + 1);
    assert_eq!(fs::read(fixture.copy().join("file")).unwrap(), b"1");

    fixture.sync();
    fixture.assert_equal();
    assert_eq!(fixture.store.copy_label().unwrap().uid, fixture.uid);
    let point = fixture.store.made_points().pop().unwrap();
    assert_eq!((point.uid, point.name.starts_with("left-")), (fixture.uid + 1, true));
    assert_eq!(
        fs::read(fixture.store.open(&point.name).unwrap().path().join("file")).unwrap(),
        b"1"
    );
}

#[test]
fn a_crash_between_the_renames_of_an_installation_does_no_harm() {
    let mut fixture = Fixture::new();
    fixture.write("file", "1");
    fixture.sync();
    let store = fixture.store.clone();
    // The old HOME is a point, and the label of the new one is written.
    fs::write(fixture.copy().with_file_name("home.json"), r#"{"uid":1,"generation":9}"#).unwrap();
    store.recover().unwrap();
    assert_eq!(store.home_label(), None);
    // The copy is the HOME, but still has a label as copy.
    let copy_label = fixture.copy().with_file_name("copy.json");
    let saved = fs::read(&copy_label).unwrap();
    store.install("copy", fixture.label(2)).unwrap();
    fs::write(&copy_label, saved).unwrap();
    assert_eq!(store.copy_label(), None);
    store.recover().unwrap();
    assert!(!copy_label.exists());
}

#[test]
fn nobody_else_can_read_copies() {
    let mut fixture = Fixture::new();
    fixture.write("token", "secret");
    fixture.sync();
    let store = fixture.copy().parent().unwrap().to_owned();
    for directory in store.ancestors().take(3) {
        assert_eq!(fs::metadata(directory).unwrap().mode() & 0o777, 0o700, "{directory:?}");
    }
}

#[test]
fn a_copy_that_was_installed_meanwhile_is_not_changed() {
    let mut fixture = Fixture::new();
    fixture.write("file", "1");
    fixture.sync();
    fixture.write("file", "2");
    let mut receiver = fixture.receive();
    let (_, messages) = fixture.read(None).unwrap();
    // The agent starts here. It does not wait for the update.
    fixture.store.install("copy", fixture.label(2)).unwrap();
    for message in messages {
        receiver.add(message).unwrap();
    }
    assert!(matches!(receiver.finish(), Err(StoreError::Changed)));
    assert_eq!(fs::read(fixture.store.home().join("file")).unwrap(), b"1");
    assert_eq!(fixture.store.copy_label(), None);
}

#[test]
fn a_state_can_be_read_by_several() {
    let mut fixture = Fixture::new();
    fixture.write("file", "1");
    fixture.sync();
    let first = fixture.store.open("copy").unwrap();
    let second = fixture.store.open("copy").unwrap();
    assert_eq!((first.path(), second.point().generation), (&*fixture.copy(), 1));
    assert!(fixture.store.open("home").is_err());
    // An update in progress does not disturb them.
    assert_eq!(fixture.store.receive(fixture.uid).unwrap().base(), fixture.base);
}
