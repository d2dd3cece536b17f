//! Only a successor replaces a copy, and only an order erases the last state of a HOME.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use super::fixture::Fixture;
use crate::{HomeLabel, HomeStore, Homes, store::Work};

/// Writes `text` into the HOME, and updates the copy as from a HOME of this line.
fn sync(fixture: &mut Fixture, text: &str, line: u64, continues: u64) {
    fixture.write("file", text);
    update_copy(fixture, line, continues);
}

/// Updates the copy as from a HOME of this line.
fn update_copy(fixture: &mut Fixture, line: u64, continues: u64) {
    let mut receiver = fixture.receive();
    for mut message in fixture.read(None).unwrap().1 {
        if let Some(end) = &mut message.end {
            end.line = line;
            end.continues = continues;
        }
        receiver.add(message).unwrap();
    }
    receiver.finish().unwrap();
}

/// Returns the texts in the states that were set aside, in order.
fn saved(store: &HomeStore) -> Vec<String> {
    let left = store.points().into_iter().filter(|point| point.name.starts_with("left-"));
    let read = |name: &str| fs::read_to_string(store.open(name).unwrap().path().join("file"));
    let mut texts: Vec<String> = left.map(|point| read(&point.name).unwrap()).collect();
    texts.sort();
    texts
}

#[test]
fn a_copy_is_saved_before_a_state_of_another_line_replaces_it() {
    let mut fixture = Fixture::new();
    sync(&mut fixture, "1", 7, 0);
    sync(&mut fixture, "22", 7, 0);
    sync(&mut fixture, "333", 9, 7);
    assert_eq!(saved(&fixture.store), [""; 0]);
    sync(&mut fixture, "", 4, 0);
    fixture.assert_equal();
    assert_eq!(saved(&fixture.store), ["333"]);
}

#[test]
fn the_empty_copy_from_before_the_first_start_is_not_saved() {
    let mut fixture = Fixture::new();
    update_copy(&mut fixture, 1, 0);
    sync(&mut fixture, "first", 7, 0);
    assert_eq!(saved(&fixture.store), [""; 0]);
}

#[test]
fn age_does_not_delete_the_last_state() {
    let mut fixture = Fixture::new();
    sync(&mut fixture, "last", 7, 0);
    // A crash between two renames leaves the saved copy alone.
    Work::start(&fixture.store).unwrap().leave_copy().unwrap();
    let next_year = SystemTime::now() + Duration::from_secs(365 * 24 * 3_600);
    fixture.store.update_points(next_year).unwrap();
    assert_eq!(saved(&fixture.store), ["last"]);
}

#[test]
fn a_home_of_another_cluster_belongs_to_no_agent() {
    let root = tempfile::tempdir().unwrap();
    let store = |cluster: &str| {
        let homes = Homes::new(root.path()).in_cluster(&cluster.repeat(16).parse().unwrap());
        homes.of(&"f/a".parse().unwrap())
    };
    let label = HomeLabel { uid: 70, generation: 3 };
    fs::create_dir_all(store("a").home()).unwrap();
    store("a").label_home(label).unwrap();
    assert_eq!(store("a").home_label(), Some(label));
    assert_eq!(store("b").home_label(), Some(HomeLabel { uid: 0, generation: 3 }));
    assert_eq!(store("b").home_origin().foreign_uid, 70);
}

#[test]
fn a_purge_erases_only_the_states_of_earlier_agents() {
    let mut fixture = Fixture::new();
    sync(&mut fixture, "1", 7, 0);
    sync(&mut fixture, "22", 8, 0);
    let store = fixture.store.clone();
    store.update_points(SystemTime::now()).unwrap();
    let count = store.points().len();
    store.erase(fixture.uid).unwrap();
    assert_eq!(store.points().len(), count);

    fs::create_dir_all(store.home()).unwrap();
    fs::write(store.home().join("file"), "new").unwrap();
    store.label_home(HomeLabel { uid: fixture.uid + 1, generation: 1 }).unwrap();
    store.erase(fixture.uid + 1).unwrap();
    assert_eq!(store.points().iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["home"]);
    store.erase(fixture.uid + 2).unwrap();
    assert!(!store.home().exists() && !store.path("").exists());
}
