//! The files of tasks stay exact, inside their folders, and within their limits.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::ErrorKind,
    os::unix::fs::symlink,
    path::Path,
    time::{Duration, SystemTime},
};

use fleet_home::{task_archive::Cipher, task_folder::TaskFolders, task_inputs::TaskInputs};
use fleet_proto::{storage::TaskArchive, v1::TaskFile};
use fleet_types::limits::{FLEET_TASK_INPUTS_BYTES_MAX, TASK_FILES_BYTES_MAX};
use rustix::fs::{CWD, Mode, mkfifoat};
use sha2::{Digest, Sha256};

const TASK: &str = "0000000000000400";

fn in_hours(hours: u64) -> SystemTime {
    SystemTime::now() + Duration::from_secs(hours * 3_600)
}

#[test]
fn an_archive_keeps_its_format_and_notices_each_changed_byte() {
    let home = tempfile::tempdir().unwrap();
    let folders = TaskFolders::open(home.path()).unwrap();
    folders.write(TASK, "out/a/b", 0, b"\xff").unwrap();
    folders.make_executable(TASK, "out/a/b").unwrap();
    let outputs = folders.outputs(TASK).unwrap();
    let stored = folders.store_result("r", &Cipher::default(), "hi", &outputs).unwrap();
    let digests = |data: &[u8]| {
        let digest = Sha256::digest(data);
        [format!("\x1a\x40{}\x22\x20", const_hex::encode(digest)).into_bytes(), digest.to_vec()]
            .concat()
    };
    let golden = [
        b"hi\xff\x0a\x66\x10\x02".to_vec(),
        digests(b"hi"),
        b"\x0a\x6d\x0a\x03a/b\x10\x01".to_vec(),
        digests(b"\xff"),
        vec![0x28, 1, 0, 0, 0, 215],
    ]
    .concat();
    assert_stored(home.path(), &golden, &stored.describe(0));

    let encrypted = folders.store_result("r", &cipher(), "hi", &outputs).unwrap();
    assert_eq!(encrypted.describe(0), stored.describe(0));
    for other in [Cipher::default(), Cipher::new(&[8; 32])] {
        assert_eq!(folders.result("r", &other).unwrap_err().kind(), ErrorKind::InvalidData);
    }
    assert_stored(home.path(), include_bytes!("encrypted-result-1.bin"), &stored.describe(0));
}

fn cipher() -> Cipher {
    Cipher::new(&[7; 32])
}

/// Checks that the result `r` has these bytes, and that no other bytes pass for it.
fn assert_stored(home: &Path, golden: &[u8], described: &TaskArchive) {
    let path = home.join(".tasks/results/r");
    assert_eq!(fs::read(&path).unwrap(), golden);
    let read = || -> std::io::Result<Vec<u8>> {
        let archive = TaskFolders::open(home)?.result("r", &cipher())?.verified(described)?;
        Ok([archive.read("", 1)?, archive.read("a/b", 0)?].concat())
    };
    assert_eq!(read().unwrap(), b"i\xff");
    for position in 0..golden.len() {
        let mut flipped = golden.to_vec();
        flipped[position] ^= 1;
        for changed in [&flipped[..], &golden[..position]] {
            fs::remove_file(&path).unwrap();
            fs::write(&path, changed).unwrap();
            assert_eq!(read().unwrap_err().kind(), ErrorKind::InvalidData, "{position}");
        }
    }
}

#[test]
fn no_name_link_or_pipe_leads_out_of_a_folder() {
    let (home, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let other = outside.path().join("other");
    fs::write(&other, "other").unwrap();
    let folders = TaskFolders::open(home.path()).unwrap();
    symlink(outside.path(), home.path().join(".tasks")).unwrap();
    let kinds: [&dyn Fn(&Path); 3] = [
        &|path| symlink(&other, path).unwrap(),
        &|path| symlink(outside.path(), path).unwrap(),
        &|path| mkfifoat(CWD, path, Mode::RWXU).unwrap(),
    ];
    for make in kinds {
        for name in ["result", "out", "out/a"] {
            folders.prepare(TASK).unwrap();
            folders.remove(&format!("{TASK}/{name}")).unwrap();
            make(&home.path().join(format!(".tasks/{TASK}/{name}")));
            assert!(folders.outputs(TASK).unwrap_err().to_string().contains("only regular"));
            for name in [name, &format!("{name}/other"), "../../a", "/a"] {
                assert!(folders.write(TASK, name, 0, b"new").is_err(), "{name}");
            }
            folders.remove(TASK).unwrap();
        }
    }
    assert_eq!(fs::read(other).unwrap(), b"other");
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
}

#[test]
fn results_have_a_limit_and_expire() {
    let home = tempfile::tempdir().unwrap();
    let folders = TaskFolders::open(home.path()).unwrap();
    folders.write(TASK, "out/a", 0, b"").unwrap();
    folders.write(TASK, "out/a", TASK_FILES_BYTES_MAX, b"x").unwrap();
    assert!(folders.store_result("r", &cipher(), "", &folders.outputs(TASK).unwrap()).is_err());
    for name in ["hour.3600", "week.604800"] {
        folders.store_result(name, &cipher(), "", &[]).unwrap();
    }
    folders.hold("hour.3600", Duration::from_secs(3_600), in_hours(5)).unwrap();
    folders.sweep(in_hours(6), TASK).unwrap();
    folders.result("hour.3600", &cipher()).unwrap();
    folders.sweep(in_hours(48), TASK).unwrap();
    assert!(folders.result("hour.3600", &cipher()).is_err() && folders.read(TASK, "out/a").is_ok());
    folders.sweep(in_hours(48), "").unwrap();
    assert!(
        folders.result("week.604800", &cipher()).is_ok() && folders.read(TASK, "out/a").is_err()
    );
}

#[test]
fn inputs_stay_while_tasks_need_them_and_each_fleet_has_its_own_room() {
    let data = tempfile::tempdir().unwrap();
    let inputs = TaskInputs::new(data.path());
    let fleet = "f".parse().unwrap();
    let sha256 = const_hex::encode(Sha256::digest("x"));
    let files = [TaskFile { name: "a".into(), size_bytes: 1, sha256, executable: false }];
    for key in 1..=3 {
        inputs.write(&fleet, 9, 0, b"x").unwrap();
        inputs.commit(&fleet, 9, key, &files).unwrap();
    }
    let kept_after = |hours| {
        inputs.retain(&[1].into(), &[2].into(), in_hours(hours)).unwrap();
        BTreeSet::from_iter(inputs.keys().unwrap())
    };
    assert_eq!((kept_after(0), kept_after(1)), ([1, 2, 3].into(), [1, 2].into()));
    let large = File::create(data.path().join("task-inputs/f/large.part")).unwrap();
    large.set_len(FLEET_TASK_INPUTS_BYTES_MAX).unwrap();
    assert_eq!(inputs.write(&fleet, 9, 0, b"x").unwrap_err().kind(), ErrorKind::StorageFull);
    inputs.write(&"g".parse().unwrap(), 9, 0, b"x").unwrap();
    assert_eq!(kept_after(1), [1].into());
    inputs.sweep(in_hours(1)).unwrap();
    inputs.write(&fleet, 9, 0, b"x").unwrap();
    assert_eq!(inputs.open(&fleet, 1).unwrap().read("a", 0).unwrap(), b"x");
}
