//! A copy becomes equal to its HOME, and only changes travel.

use std::{
    fs::{self, File, Permissions},
    io::Write,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, symlink},
        net::UnixListener,
    },
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use fleet_proto::home::{Change, ExtendedAttribute, ExtendedAttributes, SyncResponse, change};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::fixture::{Fixture, assert_same, contents, data_bytes, settle};
use crate::{Receiver, SourceError, StoreError, journal, store::Work, tree::Tree, writer::Writer};

/// Paths below HOME for random edits. Some are both files and directories at different times.
const PATHS: &[&str] =
    &["a", "a/b", "a/b/c", "a/d", "e", "e/f", "e/f/g", "e-h", "e.i", "\n", "\u{1F980}/x", "j"];

/// Makes one random change in HOME.
pub(super) fn edit(fixture: &Fixture, random: &mut StdRng) {
    let path = fixture.home.join(PATHS.choose(random).unwrap());
    let other = fixture.home.join(PATHS.choose(random).unwrap());
    let remove = |path: &PathBuf| {
        if fs::symlink_metadata(path).is_ok_and(|about| about.is_dir()) {
            fs::remove_dir_all(path).unwrap();
        } else {
            let _ = fs::remove_file(path);
        }
    };
    // Fails where a parent is not a directory. The next edit is another one.
    let _ = match random.random_range(0..12) {
        0 => fs::create_dir_all(&path),
        1 => {
            remove(&path);
            Ok(())
        }
        2 => {
            remove(&path);
            symlink(["a", "/nonexistent/a", "nothing"].choose(random).unwrap(), &path)
        }
        3 => fs::rename(&path, &other),
        4 => fs::hard_link(&path, &other),
        5 if path.exists() => {
            let mode = *[0o700, 0o711, 0o750, 0o755].choose(random).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode))
        }
        6 => File::open(&path).and_then(|file| {
            let seconds = random.random_range(0..2_000_000_000);
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
        }),
        7 => File::options()
            .write(true)
            .open(&path)
            .and_then(|file| file.set_len(random.random_range(0..100_000))),
        8 => File::options().append(true).open(&path).and_then(|mut file| {
            file.write_all(&vec![random.random(); random.random_range(0..20_000)])
        }),
        9 => File::options().write(true).open(&path).and_then(|file| {
            let data = vec![random.random_range(0..2); random.random_range(0..9_000)];
            file.write_all_at(&data, random.random_range(0..200_000))
        }),
        _ => {
            let _ = fs::create_dir_all(path.parent().unwrap());
            let mut data = vec![0; random.random_range(0..50_000)];
            random.fill(data.as_mut_slice());
            fs::write(&path, data)
        }
    };
}

#[test]
fn a_copy_follows_random_edits() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut fixture = Fixture::new();
        for round in 0..25 {
            for _ in 0..random.random_range(0..12) {
                edit(&fixture, &mut random);
            }
            let mut is_synced = false;
            match random.random_range(0..10) {
                // The source has restarted and knows no base.
                0 => fixture.base = 0,
                // The connection breaks.
                1 => {
                    let before = fixture.copy().exists().then(|| contents(&fixture.copy()));
                    let is_complete = fixture.store.copy_label().is_some();
                    let mut receiver = fixture.receive();
                    let (_, messages) = fixture.read(None).unwrap();
                    for message in messages.split_last().unwrap().1 {
                        receiver.add(message.clone()).unwrap();
                    }
                    assert!(matches!(receiver.finish(), Err(StoreError::Incomplete)));
                    if is_complete {
                        assert_same(&before.unwrap(), &contents(&fixture.copy()));
                    }
                    assert_eq!(fixture.store.copy_label().is_some(), is_complete);
                }
                2 => {
                    let now = SystemTime::now() + Duration::from_secs(round * 4_000);
                    fixture.store.update_points(now).unwrap();
                }
                // The source reads HOME several times for one response.
                3..6 => {
                    let mut receiver = fixture.receive();
                    for _ in 0..3 {
                        edit(&fixture, &mut random);
                        let (_, messages) = fixture.read(None).unwrap();
                        messages.into_iter().for_each(|message| receiver.add(message).unwrap());
                    }
                    receiver.finish().unwrap();
                    is_synced = true;
                }
                _ => {}
            }
            if !is_synced {
                fixture.sync();
            }
            let result = catch_unwind(AssertUnwindSafe(|| fixture.assert_equal()));
            assert!(result.is_ok(), "seed {seed}, round {round}");
        }
    }
}

#[test]
fn only_changed_blocks_travel() {
    let mut fixture = Fixture::new();
    let mut data = vec![0; 3 << 20];
    StdRng::seed_from_u64(1).fill(data.as_mut_slice());
    fixture.write("database", &data);
    fixture.write("other", "x");
    assert_eq!(data_bytes(&fixture.sync().1), data.len() + 1);
    settle();
    fixture.sync();
    let (round, messages) = fixture.sync();
    assert!(!round.changed && messages.len() == 1);

    let database = File::options().write(true).open(fixture.home.join("database")).unwrap();
    database.write_all_at(b"changed", 1_000_000).unwrap();
    database.write_all_at(b"changed", 2_000_000).unwrap();
    let (round, messages) = fixture.sync();
    assert!(round.changed);
    assert_eq!(data_bytes(&messages), 2 * 4096);
    fixture.assert_equal();

    // Appended data travels with the last block.
    database.write_all_at(b"appended", data.len() as u64).unwrap();
    assert_eq!(data_bytes(&fixture.sync().1), 8);
    // An editor writes a new file with almost the same content.
    let mut data = fs::read(fixture.home.join("database")).unwrap();
    data[5000] ^= 1;
    fixture.write("new", &data);
    fs::rename(fixture.home.join("new"), fixture.home.join("database")).unwrap();
    assert_eq!(data_bytes(&fixture.sync().1), 4096);
    fixture.assert_equal();

    // The node with the copy lists it, because the source has forgotten the last response.
    fixture.base = 0;
    assert_eq!(data_bytes(&fixture.sync().1), 0);
    fixture.assert_equal();
}

#[test]
fn messages_are_small() {
    let mut fixture = Fixture::new();
    let mut data = vec![0; 5 << 20];
    StdRng::seed_from_u64(2).fill(data.as_mut_slice());
    fixture.write("large", &data);
    for index in 0..3000 {
        fixture.write(&format!("{}/{index}", "n".repeat(200)), &data[..1000]);
    }
    let (_, messages) = fixture.sync();
    let sizes = messages.iter().map(prost::Message::encoded_len);
    assert!(sizes.max().unwrap() <= 1 << 20);
    assert!(messages.len() < 12, "{}", messages.len());
    fixture.assert_equal();
}

#[test]
fn a_file_that_changes_in_the_same_tick_is_read_again() {
    let mut fixture = Fixture::new();
    fixture.write("file", "one");
    let path = fixture.home.join("file");
    for round in 0..50 {
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(format!("{round:03}").as_bytes(), 0).unwrap();
        fixture.sync();
        assert_eq!(fs::read(fixture.copy().join("file")).unwrap(), fs::read(&path).unwrap());
    }
}

#[test]
fn sparse_files_stay_sparse() {
    let mut fixture = Fixture::new();
    let file = File::create(fixture.home.join("sparse")).unwrap();
    file.set_len(1 << 30).unwrap();
    file.write_all_at(b"middle", 300 << 20).unwrap();
    let blocks = |path: PathBuf| fs::metadata(path).unwrap().blocks();
    let (round, messages) = fixture.sync();
    assert!(round.bytes < 1 << 20);
    assert_eq!(data_bytes(&messages), 16 << 10);
    let copy = fixture.copy().join("sparse");
    assert_eq!(fs::metadata(&copy).unwrap().len(), 1 << 30);
    assert!(blocks(copy.clone()) < 100);
    let mut found = [0; 8];
    File::open(&copy).unwrap().read_exact_at(&mut found, (300 << 20) - 1).unwrap();
    assert_eq!(&found, b"\0middle\0");

    // The content becomes a hole again.
    file.set_len(0).unwrap();
    file.set_len(1 << 30).unwrap();
    let (_, messages) = fixture.sync();
    assert_eq!(data_bytes(&messages), 0);
    File::open(&copy).unwrap().read_exact_at(&mut found, (300 << 20) - 1).unwrap();
    assert_eq!(found, [0; 8]);
    // The listed hashes match those of the source.
    fixture.base = 0;
    assert_eq!(data_bytes(&fixture.sync().1), 0);
}

#[test]
fn skipped_paths_and_special_files_are_not_copied() {
    let mut fixture = Fixture::new();
    fixture.write("logs/today", "log");
    fixture.write("state/db", "data");
    fixture.sync();
    assert!(fixture.copy().join("logs/today").exists());

    fixture.skip = crate::Skip::new(&["logs".into(), "*-shm".into()]).unwrap();
    fixture.write("state/db-shm", "shared");
    let _socket = UnixListener::bind(fixture.home.join("socket")).unwrap();
    let pipe = fixture.home.join("pipe");
    let mode = rustix::fs::Mode::RWXU;
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
    fs::write(fixture.home.join(std::ffi::OsStr::from_bytes(b"\xff\xfe")), "odd").unwrap();
    let (round, _) = fixture.sync();
    let copied = contents(&fixture.copy());
    let names: Vec<_> = copied.keys().map(|path| path.escape_ascii().to_string()).collect();
    assert_eq!(names, ["", "state", "state/db", "\\xff\\xfe"]);
    assert_eq!(round.entries, 3);
    let left_out = [
        "pipe (a socket, pipe or device)",
        "socket (a socket, pipe or device)",
        "logs (skipped by the runtime)",
        "state/db-shm (skipped by the runtime)",
    ];
    assert_eq!(fixture.index.left_out(), left_out);
}

#[test]
fn too_many_entries_are_refused() {
    let mut fixture = Fixture::new();
    for index in 0..10 {
        fixture.write(&format!("d/{index}"), "");
    }
    let mut index = std::mem::take(&mut fixture.index);
    let mut source = fixture.source();
    source.limits.entries = 10;
    let error = source.sync(&mut index, None, &mut |_| Ok(())).unwrap_err();
    assert!(matches!(error, SourceError::TooManyEntries { max: 10 }));
    assert!(error.to_string().contains("more than 10 files"), "{error}");
    source.limits.entries = 11;
    assert_eq!(source.sync(&mut index, None, &mut |_| Ok(())).unwrap().entries, 11);
}

#[test]
fn a_failed_round_is_forgotten() {
    let mut fixture = Fixture::new();
    fixture.write("a", "1");
    fixture.write("b/c", "2");
    fixture.sync();
    fixture.write("a", "3");
    fixture.write("d", "4");
    fs::remove_dir_all(fixture.home.join("b")).unwrap();
    let mut index = std::mem::take(&mut fixture.index);
    let failing = &mut |_| Err(std::io::Error::other("the connection broke"));
    let error = fixture.source().sync(&mut index, None, failing).unwrap_err();
    assert!(matches!(error, SourceError::Send(_)));
    fixture.index = index;
    fixture.sync();
    fixture.assert_equal();
}

#[test]
fn a_crash_while_changes_are_applied_does_no_harm() {
    let mut random = StdRng::seed_from_u64(3);
    let mut fixture = Fixture::new();
    for _ in 0..40 {
        edit(&fixture, &mut random);
    }
    fixture.sync();
    fixture.store.update_points(SystemTime::now()).unwrap();
    // Two rounds in one response, so that some files change twice.
    let mut receiver = fixture.receive();
    let mut changes = Vec::new();
    let mut end = None;
    for _ in 0..2 {
        for _ in 0..40 {
            edit(&fixture, &mut random);
        }
        let (_, messages) = fixture.read(None).unwrap();
        for message in messages {
            changes.extend(message.changes);
            end = message.end;
        }
    }
    assert!(changes.len() > 20);
    let before = fixture.copy().with_file_name("before");
    let copy_tree = |from: &PathBuf, to: &PathBuf| {
        let _ = fs::remove_dir_all(to);
        let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
        assert!(copied.success());
    };
    copy_tree(&fixture.copy(), &before);
    receiver
        .add(SyncResponse { changes: changes.clone(), end, ..SyncResponse::default() })
        .unwrap();
    let Receiver { began, journal, .. } = receiver;
    journal.unwrap().complete(&Work::start(&fixture.store).unwrap(), began).unwrap();
    let journal = fixture.copy().with_file_name(journal::COMPLETE);
    let saved = fs::read(&journal).unwrap();
    for applied in 0..=changes.len() {
        copy_tree(&before, &fixture.copy());
        fs::write(&journal, &saved).unwrap();
        // A process that applies some changes and dies.
        let mut work = Work::start_unrecovered(&fixture.store).unwrap();
        let mut writer = Writer::new(Tree::new(&fixture.copy()).unwrap(), fixture.uid);
        for change in &changes[..applied] {
            writer.apply(&mut work, change).unwrap();
        }
        drop((work, writer));
        fixture.store.recover().unwrap();
        assert!(!journal.exists());
        assert_same(&contents(&fixture.home), &contents(&fixture.copy()));
        assert_eq!(fixture.store.copy_label().unwrap().base, fixture.base);
    }
}

#[test]
fn changes_outside_the_copy_are_refused() {
    let mut fixture = Fixture::new();
    fixture.sync();
    let change = |path: &str, kind: change::Kind| Change {
        path: path.into(),
        kind: kind.into(),
        ..Change::default()
    };
    let file = change::Kind::File;
    let attributes = vec![ExtendedAttribute { name: "security.capability".into(), value: vec![1] }];
    let wrong = [
        change("../a", file),
        change("/a", file),
        change("a//b", file),
        change("a/.", file),
        change("a\0", file),
        change("", file),
        change("", change::Kind::Removed),
        change("a", change::Kind::Unspecified),
        change("a", change::Kind::Link),
        change("a", change::Kind::HardLink),
        Change { target: "../a".into(), ..change("a", change::Kind::HardLink) },
        Change { target: "/a".into(), ..change("a", change::Kind::HardLink) },
        Change { extended: Some(ExtendedAttributes { attributes }), ..change("a", file) },
    ];
    for change in wrong {
        let mut receiver = fixture.receive();
        let message = SyncResponse { changes: vec![change.clone()], ..SyncResponse::default() };
        let error = receiver.add(message).unwrap_err();
        assert!(matches!(error, StoreError::InvalidChange { .. }), "{change:?}");
    }
}

#[test]
fn a_file_can_be_replaced_twice_in_a_response() {
    let mut fixture = Fixture::new();
    fixture.sync();
    let mut receiver = fixture.receive();
    let mut changes = Vec::new();
    let mut end = None;
    for content in [Some("first"), None, Some("second")] {
        match content {
            Some(content) => fixture.write("file", content),
            None => fs::remove_file(fixture.home.join("file")).unwrap(),
        }
        let (_, messages) = fixture.read(None).unwrap();
        end = messages.last().unwrap().end;
        let all = messages.into_iter().flat_map(|message| message.changes);
        changes.extend(all.filter(|change| change.path == b"file"));
    }
    assert_eq!(changes.len(), 3);
    receiver.add(SyncResponse { changes, end, ..SyncResponse::default() }).unwrap();
    receiver.finish().unwrap();
    assert_eq!(fs::read(fixture.copy().join("file")).unwrap(), b"second");
}
