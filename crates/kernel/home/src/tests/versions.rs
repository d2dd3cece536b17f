//! A newer version of a runtime gets a HOME that was saved, and an older one its own HOME back.

use std::{fs, os::unix::fs::MetadataExt};

use fleet_types::ExactVersion;

use super::fixture::Fixture;
use crate::{HomeStore, Skip, StoreError, VERSION_FILE};

/// Lets a version of a runtime use the HOME.
fn run(store: &HomeStore, version: &str) {
    fs::write(store.home().join(VERSION_FILE), format!("{version}\n")).unwrap();
    let memory = fs::OpenOptions::new().append(true).create(true).open(store.home().join("memory"));
    std::io::Write::write_all(&mut memory.unwrap(), version.as_bytes()).unwrap();
}

fn memory(store: &HomeStore) -> String {
    fs::read_to_string(store.home().join("memory")).unwrap()
}

fn version(text: &str) -> ExactVersion {
    text.parse().unwrap()
}

#[test]
fn an_older_version_gets_the_home_that_it_had() {
    let fixture = Fixture::new();
    let (store, label) = (&fixture.store, fixture.label(1));
    fs::create_dir_all(store.home().join("cache")).unwrap();
    fs::write(store.home().join("cache/large"), "x").unwrap();
    assert_eq!(store.version(), None);
    run(store, "1");
    store.label_home(label).unwrap();
    let saved = store.save(&Skip::new(&["cache".into()]).unwrap()).unwrap();
    assert!(saved.starts_with("upgrade-"), "{saved}");
    run(store, "2");
    assert_eq!((memory(store).as_str(), store.version()), ("12", Some(version("2"))));

    assert_eq!(store.restore_version(&version("1"), label).unwrap(), saved);
    assert_eq!((memory(store).as_str(), store.version()), ("1", Some(version("1"))));
    assert!(!store.home().join("cache").exists(), "the runtime makes it again");
    // The HOME of the newer version stays as a state.
    run(store, "1");
    store.restore_version(&version("2"), label).unwrap();
    assert_eq!(memory(store), "12");
    store.restore_version(&version("1"), label).unwrap();
    assert_eq!(memory(store), "11", "the newest state of the version");
    let unknown = store.restore_version(&version("3"), label);
    assert!(matches!(unknown, Err(StoreError::NoVersion { .. })));
}

#[test]
fn a_crash_while_a_home_is_replaced_loses_nothing() {
    let fixture = Fixture::new();
    let (store, label) = (&fixture.store, fixture.label(1));
    fs::create_dir_all(store.home()).unwrap();
    run(store, "1");
    let saved = store.save(&Skip::default()).unwrap();
    // The HOME had been moved away when the machine lost its power.
    fs::remove_dir_all(store.home()).unwrap();
    fs::write(fixture.copy().parent().unwrap().join("restoring"), saved).unwrap();
    store.finish_restoring(label).unwrap();
    assert_eq!(memory(store), "1");
    fs::remove_file(store.home().join("memory")).unwrap();
    store.finish_restoring(label).unwrap();
    assert!(!store.home().join("memory").exists(), "it is done once");
}

#[test]
fn a_version_is_noted_once_and_read_from_a_plain_file_only() {
    let fixture = Fixture::new();
    let store = &fixture.store;
    fs::create_dir_all(store.home()).unwrap();
    store.note_version(&version("1")).unwrap();
    store.note_version(&version("2")).unwrap();
    assert_eq!(store.version(), Some(version("1")));
    let file = store.home().join(VERSION_FILE);
    assert_eq!(fs::metadata(&file).unwrap().uid(), fixture.uid);
    let elsewhere = store.home().join("elsewhere");
    fs::rename(&file, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &file).unwrap();
    assert_eq!(store.version(), None);
    assert!(store.note_version(&version("2")).is_err(), "a link is not followed");
}
