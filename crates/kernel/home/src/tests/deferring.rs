//! Small rounds wait in one journal, and no reader of the copy notices.

use std::{
    fs,
    os::unix::fs::symlink,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use fleet_proto::home::{Block, Change, SyncEnd, SyncResponse, change::Kind};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::fixture::{Contents, Fixture, assert_same, contents};

fn journal(fixture: &Fixture) -> PathBuf {
    fixture.store.path("incoming")
}

/// Returns a fixture with a copy, whose further rounds may be deferred.
fn deferring() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.write("log", "0");
    fixture.sync();
    fixture.is_awaited = true;
    fixture
}

/// Makes a deferred round, and returns the size of the journal, the `base` and the state.
fn write_round(fixture: &mut Fixture, text: &str) -> (usize, u64, Contents) {
    fixture.write("log", text);
    fixture.sync();
    (fs::read(journal(fixture)).unwrap().len(), fixture.base, contents(&fixture.home))
}

#[test]
fn the_label_and_each_reader_know_the_deferred_rounds() {
    let readers: [fn(&Fixture) -> PathBuf; 3] = [
        |it| it.store.open("copy").unwrap().path().to_owned(),
        |it| {
            it.store.update_points(SystemTime::now()).unwrap();
            it.store.state_path(&it.store.point_names()[0])
        },
        |it| {
            it.store.install("copy", it.label(2)).unwrap();
            it.store.home().to_owned()
        },
    ];
    for read in readers {
        let mut fixture = deferring();
        for text in ["1", "2", "3"] {
            write_round(&mut fixture, text);
            assert_eq!(fixture.store.copy_label().unwrap().base, fixture.base);
        }
        assert_eq!(fs::read(fixture.copy().join("log")).unwrap(), b"0");
        assert_same(&contents(&fixture.home), &contents(&read(&fixture)));
    }
}

#[test]
fn a_list_of_the_files_has_the_deferred_rounds() {
    let mut fixture = deferring();
    write_round(&mut fixture, "1");
    // The node of the HOME has forgotten its index, and HOME returns to the state of the files.
    fixture.base += 10;
    fixture.write("log", "0");
    fixture.sync();
    fixture.assert_equal();
}

#[test]
fn a_torn_round_is_dropped_and_all_rounds_before_it_stay() {
    let mut fixture = deferring();
    let label: Vec<u8> = fs::read(fixture.store.path("copy.json")).unwrap();
    let rounds = ["1", "22", "333"].map(|text| write_round(&mut fixture, text));
    let whole: Vec<u8> = fs::read(journal(&fixture)).unwrap();
    let first: &[u8] = &whole[..rounds[0].0];
    for size in rounds[0].0..=whole.len() {
        let (_, base, state) = rounds.iter().rfind(|round| round.0 <= size).unwrap();
        // After a power cut, a file may also end with zeros or with the blocks of a deleted file.
        for rest in [&[][..], &[0; 3], &[0; 600], &first[..first.len() - 1]] {
            let torn: Vec<u8> = [&whole[..size], rest].concat();
            if rounds.iter().any(|it| it.0 > size && torn.starts_with(&whole[..it.0])) {
                continue;
            }
            fs::write(journal(&fixture), torn).unwrap();
            fs::write(fixture.store.path("copy.json"), &label).unwrap();
            fixture.store.recover().unwrap();
            let label = fixture.store.copy_label().unwrap();
            assert_eq!((label.base, label.is_damaged), (*base, false), "{size} bytes");
            assert_same(state, &contents(&fixture.copy()));
        }
    }
}

#[test]
fn a_damaged_round_before_a_whole_one_damages_the_copy() {
    let mut fixture = deferring();
    let rounds = ["1", "2", "3"].map(|text| write_round(&mut fixture, text));
    let mut bytes: Vec<u8> = fs::read(journal(&fixture)).unwrap();
    bytes[rounds[0].0 + 10] ^= 1;
    fs::write(journal(&fixture), bytes).unwrap();
    assert_eq!(fixture.store.check_copy(&mut Default::default()).unwrap(), Some(false));
    fixture.sync();
    fixture.assert_equal();
}

#[test]
fn only_small_rounds_that_change_files_in_place_are_deferred() {
    let changes: [fn(&Fixture); 3] = [
        |it| it.write("large", vec![1; 2 << 20]),
        |it| fs::hard_link(it.home.join("log"), it.home.join("other")).unwrap(),
        |it| {
            it.store.update_points(SystemTime::now()).unwrap();
            it.write("log", "shared with a point");
        },
    ];
    for change in changes {
        let mut fixture = deferring();
        write_round(&mut fixture, "1");
        change(&fixture);
        fixture.sync();
        assert!(!fixture.store.has_journal());
        fixture.assert_equal();
    }
}

#[test]
fn a_journal_does_not_grow_without_end() {
    let mut fixture = deferring();
    for round in 1..20_u8 {
        let (bytes, ..) = write_round(&mut fixture, &char::from(round).to_string().repeat(500_000));
        assert!(bytes < 5 << 20);
    }
    fixture.assert_equal();
}

#[test]
fn random_rounds_can_be_applied_twice() {
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut fixture = deferring();
        for _ in 0..25 {
            let mut choose = || ["a", "b", "a/a", "a/b", "b/a"][random.random_range(0..5)];
            let [path, other] = [choose(), choose()].map(|name| fixture.home.join(name));
            let size: usize = random.random_range(0..20_000);
            // Many of these steps do not fit the present tree.
            let _ = match random.random_range(0..7) {
                0 => fs::create_dir(path),
                1 => fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)),
                2 => fs::rename(path, other),
                3 => symlink("nowhere/at/all", path),
                4 => fs::File::options()
                    .write(true)
                    .open(path)
                    .and_then(|it| it.set_len(size as u64)),
                _ => fs::write(path, vec![random.random_range(0..3); size]),
            };
            fixture.sync();
        }
        let Ok(bytes) = fs::read(journal(&fixture)) else { continue };
        fixture.assert_equal();
        fs::write(journal(&fixture), bytes).unwrap();
        fixture.assert_equal();
    }
}

/// Two rounds in a journal, as release 0.7.0 writes them.
const STORED: &[u8] = include_bytes!("two-rounds.journal");

#[test]
fn the_format_of_a_journal_is_stable() {
    let fixture = deferring();
    for (base, text) in [(2, "first"), (3, "second")] {
        let block = Block { data: text.into(), ..Block::default() };
        let file = Change {
            path: text.into(),
            kind: Kind::File.into(),
            mode: 0o600,
            size: text.len() as u64,
            blocks: vec![block],
            ..Change::default()
        };
        let end = Some(SyncEnd { base, generation: 1, ..SyncEnd::default() });
        let mut receiver = fixture.store.receive_deferring(fixture.uid).unwrap();
        receiver.began = SystemTime::UNIX_EPOCH + Duration::from_secs(base);
        receiver.add(SyncResponse { changes: vec![file], end, ..SyncResponse::default() }).unwrap();
        receiver.finish().unwrap();
    }
    assert_eq!(fs::read(journal(&fixture)).unwrap(), STORED);
    fixture.store.recover().unwrap();
    let label = fixture.store.copy_label().unwrap();
    assert_eq!((label.base, label.synced), (3, SystemTime::UNIX_EPOCH + Duration::from_secs(3)));
    assert_eq!(fs::read(fixture.copy().join("second")).unwrap(), b"second");
}
