//! Points are made and deleted in time.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use fleet_types::Timestamp;
use rustix::fs::{FallocateFlags, fallocate};

use super::fixture::{Fixture, Running};
use crate::{CopyLabel, HomeLabel, HomeStore, retained, store::Work};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn names_of(store: &HomeStore, prefix: &str) -> Vec<String> {
    store.point_names().into_iter().filter(|name| name.starts_with(prefix)).collect()
}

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
            fixture.store.pretend_running(HOUR / 3);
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
    assert_eq!((count(0), count(400)), (1, 1), "the clock has only stepped");
    store.pretend_running(DAY * 8);
    assert_eq!((count(6), count(8)), (1, 0));
}

#[test]
fn a_step_of_the_clock_deletes_no_point() {
    let begin = SystemTime::now();
    for stepped in [begin + DAY * 9, begin + DAY * 400, begin - DAY * 400] {
        let mut fixture = Fixture::new();
        let store: HomeStore = fixture.store.clone();
        let mut check_at = |now: SystemTime| {
            fixture.write("file", format!("{now:?}"));
            fixture.sync();
            fixture.store.update_points(now).unwrap();
        };
        for day in 0..7 {
            store.pretend_running(DAY);
            check_at(begin + DAY * day);
        }
        let before: Vec<String> = names_of(&store, "daily-");
        let today: SystemTime = begin + DAY * 6;
        for now in [stepped, today] {
            (1..=10).for_each(|check| check_at(now + HOUR / 6 * check));
        }
        let after: Vec<String> = names_of(&store, "daily-");
        assert!(before.iter().all(|name| after.contains(name)), "{before:?} {after:?}");
        assert_eq!(after.len(), 8);

        // A new keeper gets the whole week, too. Equal times would make the states count as one.
        let mut made = store.made_points();
        made.iter_mut().zip(0..).for_each(|(point, number)| point.at_ms = number);
        let today_ms: u64 = today.duration_since(UNIX_EPOCH).unwrap().as_secs() * 1_000;
        let wanted = retained(made.iter(), Timestamp(today_ms));
        assert!(before.iter().all(|name| wanted.iter().any(|it| it.name == *name)), "{wanted:?}");

        store.pretend_running(DAY);
        check_at(today + DAY);
        let next: Vec<String> = names_of(&store, "daily-");
        assert_eq!(next.iter().filter(|name| !after.contains(name)).count(), 1);
        assert!(!next.contains(&before[0]) && next.contains(&before[1]), "{next:?}");
    }
}

#[test]
fn a_large_home_gets_daily_points() {
    const LARGE_BYTES: u64 = (1 << 30) + 4_096;
    let mut fixture = Fixture::inside(tempfile::tempdir().unwrap());
    fixture.write("file", "1");
    fixture.sync();
    let store = &fixture.store;
    let points_of_copy = |bytes: u64| {
        let label = CopyLabel { bytes, ..store.copy_label().unwrap() };
        Work::start(store).unwrap().label_copy(&label).unwrap();
        store.update_points(SystemTime::now()).unwrap();
        (names_of(store, "hourly-").len(), names_of(store, "daily-").len())
    };
    assert_eq!(points_of_copy(1 << 60), (0, 0), "no disk has the room");
    assert_eq!(points_of_copy(LARGE_BYTES), (0, 1));

    store.install("copy", fixture.label(2)).unwrap();
    store.remove_points().unwrap();
    let file = fs::File::create(store.home().join("large")).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, LARGE_BYTES).unwrap();
    for now in [SystemTime::now(), SystemTime::now() + DAY] {
        fs::write(store.home().join("day"), format!("{now:?}")).unwrap();
        store.update_own_points(now, &fixture.skip, fixture.limits, &Running).unwrap();
    }
    let names: Vec<String> = names_of(store, "daily-");
    assert_eq!((names.len(), store.point_names().len()), (2, 2));
    assert_eq!(store.state_path(&names[1]).join("file").metadata().unwrap().nlink(), 2);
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
    store.pretend_running(HOUR);
    let names = points_after(HOUR);
    let read = |name: &String| fs::read_to_string(store.state_path(name).join("memory")).unwrap();
    assert_eq!(names.iter().map(read).collect::<Vec<_>>(), ["first", "first", "the second"]);
    assert_eq!(store.state_path(&names[2]).join("constant").metadata().unwrap().nlink(), 3);
    assert_eq!(points_after(HOUR * 2), names, "the HOME is unchanged");
    for hour in 3..30 {
        write(&hour.to_string(), "");
        store.pretend_running(HOUR);
        points_after(HOUR * hour);
    }
    assert_eq!(store.point_names().len(), 24 + 2);
    assert_eq!(store.copy_label(), None, "a state on the same disk is no copy");
}
