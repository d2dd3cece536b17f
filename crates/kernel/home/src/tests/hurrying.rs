//! A round for which an acknowledgement waits reads less, and sends the same.

use std::{cell::Cell, fs::File, io, os::unix::fs::FileExt};

use super::fixture::{Fixture, Running, data_bytes, settle};
use crate::Freezer;

fn awaited() -> Fixture {
    let mut fixture = Fixture::watched();
    fixture.is_awaited = true;
    fixture
}

fn open(fixture: &Fixture, path: &str) -> File {
    File::options().write(true).open(fixture.home.join(path)).unwrap()
}

/// An agent that writes once more before it stands still.
struct WritesLast<'a>(&'a dyn Fn());

impl Freezer for WritesLast<'_> {
    fn freeze(&self) -> io::Result<()> {
        (self.0)();
        Ok(())
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

#[test]
fn a_busy_file_is_read_only_in_the_freeze() {
    let mut fixture = awaited();
    fixture.write("log", vec![1; 8_192]);
    fixture.sync_with(Some(&Running));
    let file = open(&fixture, "log");
    file.write_all_at(b"early", 0).unwrap();
    let (_, messages) =
        fixture.sync_with(Some(&WritesLast(&|| file.write_all_at(b"late", 0).unwrap())));
    assert_eq!(data_bytes(&messages), 4_096);
    fixture.assert_equal();
}

#[test]
fn a_write_that_changes_nothing_takes_no_number() {
    let mut fixture = awaited();
    fixture.write("log", "same");
    fixture.sync_with(Some(&Running));
    let file = open(&fixture, "log");
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"same", 0).unwrap();
    file.set_modified(modified).unwrap();
    let numbers = Cell::new(0);
    let numbering = || {
        numbers.set(numbers.get() + 1);
        None
    };
    let mut index = std::mem::take(&mut fixture.index);
    let mut source = fixture.source();
    source.numbering = Some(&numbering);
    let round = source.sync(&mut index, Some(&Running), &mut |_| Ok(())).unwrap();
    assert_eq!((round.changed, numbers.get()), (false, 0));
}

#[test]
fn several_threads_find_the_changes_of_a_large_file() {
    const SIZE: u64 = (6 << 20) + 100;
    let mut fixture = awaited();
    fixture.write("table", (0..SIZE).map(|at| (at % 251) as u8).collect::<Vec<u8>>());
    fixture.sync_with(Some(&Running));
    let file = open(&fixture, "table");
    for offset in [0, SIZE / 4, SIZE / 2, SIZE / 2 + 4_096, SIZE - 1] {
        file.write_all_at(&[255], offset).unwrap();
    }
    assert_eq!(data_bytes(&fixture.sync_with(Some(&Running)).1), 4 * 4_096 + 100);
    fixture.assert_equal();
    file.write_all_at(&[0; 20_000], 1 << 20).unwrap();
    for size in [5 << 20, 7 << 20] {
        file.set_len(size).unwrap();
        file.write_all_at(b"end", size - 3).unwrap();
        fixture.sync_with(Some(&Running));
        fixture.assert_equal();
    }
}

#[test]
fn a_home_is_unchanged_only_between_a_whole_round_and_the_next_write() {
    let mut fixture = awaited();
    let is_unchanged = |fixture: &Fixture| fixture.index.seems_unchanged();
    fixture.write("log", "1");
    assert!(!is_unchanged(&fixture));
    fixture.sync_with(Some(&Running));
    assert!(is_unchanged(&fixture));

    // No thread reads the events of this watcher.
    fixture.write("log", "2");
    assert!(!is_unchanged(&fixture));
    let mut index = std::mem::take(&mut fixture.index);
    let mut fail = |_| Err(io::Error::other("the keeper has gone"));
    fixture.source().sync(&mut index, Some(&Running), &mut fail).unwrap_err();
    fixture.index = index;
    assert!(!is_unchanged(&fixture) && !fixture.index.verify(0), "a failed round");

    settle();
    fixture.sync_with(Some(&Running));
    assert!(is_unchanged(&fixture) && fixture.index.verify(0));
    fixture.assert_equal();
}

#[test]
fn a_round_hands_a_large_file_to_the_disk_in_steps() {
    static PARTS: std::sync::Mutex<Vec<(u64, u64)>> = std::sync::Mutex::new(Vec::new());
    let mut fixture = Fixture::new();
    // The second round compares the file on several cores.
    for byte in [1_u8, 2] {
        fixture.write("large", vec![byte; 13 << 20]);
        let mut index = std::mem::take(&mut fixture.index);
        let mut source = fixture.source();
        source.is_awaited = true;
        source.write_back = |_, it| PARTS.lock().unwrap().push((it.start >> 20, it.end >> 20));
        source.sync(&mut index, None, &mut |_| Ok(())).unwrap();
        fixture.index = index;
        assert_eq!(std::mem::take(&mut *PARTS.lock().unwrap()), [(0, 4), (4, 8), (8, 12)]);
    }
}
