//! Points are made and deleted in time.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    time::{Duration, SystemTime},
};

use super::fixture::{Fixture, Running};
use crate::HomeLabel;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn points_are_kept_for_hours_and_days() {
    let mut fixture = Fixture::new();
    let begin = SystemTime::now();
    for hour in 0..24 * 9 {
        fixture.write("file", hour.to_string());
        fixture.sync();
        for minutes in [0, 20, 40] {
            let now = begin + HOUR * hour + Duration::from_secs(60 * minutes);
            fixture.store.update_points(now).unwrap();
        }
    }
    let count = |prefix| {
        let points = fixture.store.points();
        points.iter().filter(|point| point.name.starts_with(prefix)).count()
    };
    assert_eq!((count("hourly-"), count("daily-"), count("copy")), (24, 7, 1));
    let contents = |prefix| {
        let names = fixture.store.points().into_iter().map(|point| point.name);
        let mut names: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
        names.sort();
        let path = |name: String| fixture.store.open(&name).unwrap().path().join("file");
        let hours = names.into_iter().map(|name| fs::read_to_string(path(name)).unwrap());
        hours.map(|hour| hour.parse::<u32>().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(contents("hourly-"), (24 * 8..24 * 9).collect::<Vec<_>>());
    assert_eq!(contents("daily-"), (2..9).map(|day| day * 24).collect::<Vec<_>>());

    // An unchanged copy needs no further points.
    fixture.store.update_points(begin + HOUR * 24 * 20).unwrap();
    assert_eq!(contents("hourly-").last(), Some(&(24 * 9 - 1)));
    fixture.store.remove_copy().unwrap();
    assert_eq!(fixture.store.points(), []);
    assert!(!fixture.copy().parent().unwrap().exists());
}

#[test]
fn a_home_that_was_left_is_kept_for_a_week() {
    let mut fixture = Fixture::new();
    let store = fixture.store.clone();
    fs::create_dir_all(store.home()).unwrap();
    fs::write(store.home().join("file"), "1").unwrap();
    fixture.sync();
    let count = |days| {
        store.update_points(SystemTime::now() + HOUR * 24 * days).unwrap();
        store.points().iter().filter(|point| point.name.starts_with("left-")).count()
    };
    assert_eq!((count(6), count(8)), (1, 0));
}

#[test]
fn a_home_without_a_copy_gets_points_that_later_writes_leave_alone() {
    let fixture = Fixture::new();
    let store = &fixture.store;
    fs::create_dir_all(store.home()).unwrap();
    store.label_home(HomeLabel { uid: fixture.uid, generation: 1 }).unwrap();
    let write = |name: &str, text: &str| fs::write(store.home().join(name), text).unwrap();
    let begin = SystemTime::now();
    let points_after = |time: Duration| {
        store.update_own_points(begin + time, &fixture.skip, fixture.limits, &Running).unwrap();
        store.point_names()
    };
    write("constant", "stays");
    write("memory", "first");
    assert_eq!(points_after(Duration::ZERO).len(), 2);
    write("memory", "the second");
    assert_eq!(points_after(HOUR / 2).len(), 2, "no point is due");
    let names = points_after(HOUR);
    let read = |name: &String| fs::read_to_string(store.state_path(name).join("memory")).unwrap();
    assert_eq!(names.iter().map(read).collect::<Vec<_>>(), ["first", "first", "the second"]);
    assert_eq!(store.state_path(&names[2]).join("constant").metadata().unwrap().nlink(), 3);
    assert_eq!(points_after(HOUR * 2), names, "the HOME is unchanged");
    for hour in 3..30 {
        write(&hour.to_string(), "");
        points_after(HOUR * hour);
    }
    assert_eq!(store.point_names().len(), 24 + 2);
    assert_eq!(store.copy_label(), None, "a state on the same disk is no copy");
}
