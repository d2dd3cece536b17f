//! An agent cannot use the copying of its HOME to read or change other files.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::Path,
};

use super::fixture::{Fixture, contents};
use crate::{Index, Source, trash::Trash};

/// Copies HOME, and calls `swap` after the walk and before the files after "large" are read.
fn copy_during(fixture: &mut Fixture, swap: impl Fn(&Path)) -> Vec<u8> {
    fixture.write("a-large", vec![1; 2 << 20]);
    let mut index = std::mem::take(&mut fixture.index);
    let (mut sent, mut swapped) = (Vec::new(), false);
    let mut send = |changes: Vec<fleet_proto::home::Change>| {
        if !std::mem::replace(&mut swapped, true) {
            swap(&fixture.home);
        }
        let blocks = changes.into_iter().flat_map(|change| change.blocks);
        sent.extend(blocks.flat_map(|block| block.data));
        Ok(())
    };
    fixture.source().sync(&mut index, None, &mut send).unwrap();
    assert!(sent.len() >= 2 << 20);
    sent
}

fn has_secret(sent: &[u8]) -> bool {
    sent.windows(6).any(|window| window == b"secret")
}

#[test]
fn files_outside_home_do_not_leak() {
    let mut fixture = Fixture::new();
    // On the same file system, because the reader enters no other.
    let outside = fixture.home.with_file_name("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("key"), "secret").unwrap();
    fixture.write("dir/key", "mine");
    let sent = copy_during(&mut fixture, |home| {
        fs::rename(home.join("dir"), home.join("old")).unwrap();
        symlink("../outside", home.join("dir")).unwrap();
    });
    assert!(!has_secret(&sent));

    fixture.index = Index::default();
    fixture.write("key", "mine");
    let sent = copy_during(&mut fixture, |home| {
        fs::remove_file(home.join("key")).unwrap();
        symlink("../outside/key", home.join("key")).unwrap();
    });
    assert!(!has_secret(&sent));

    // The test would see the secret.
    fixture.index = Index::default();
    fs::remove_file(fixture.home.join("key")).unwrap();
    fixture.write("key", "mine");
    let sent = copy_during(&mut fixture, |home| fs::write(home.join("key"), "secret").unwrap());
    assert!(has_secret(&sent));
}

#[test]
#[ignore = "needs root"]
fn private_files_of_others_are_left_out_if_the_agent_could_have_linked_them() {
    let mut fixture = Fixture::new();
    let home = fixture.home.clone();
    for (name, owner, mode) in [
        ("own", 12_345, 0o600),
        ("root", 0, 0o600),
        ("other", 12_346, 0o600),
        ("linked-public", 0, 0o644),
        ("linked-root", 0, 0o640),
        ("linked-other", 12_346, 0o600),
    ] {
        fixture.write(name, name);
        chown(home.join(name), Some(owner), None).unwrap();
        fs::set_permissions(home.join(name), fs::Permissions::from_mode(mode)).unwrap();
        if name.starts_with("linked") {
            fs::hard_link(home.join(name), home.with_file_name(name)).unwrap();
        }
    }
    fixture.uid = 12_345;
    fixture.sync();
    let copied = contents(&fixture.copy());
    let names = ["", "linked-public", "other", "own", "root"];
    assert_eq!(copied.keys().collect::<Vec<_>>(), names.map(str::as_bytes));
    for name in names {
        let about = fs::metadata(fixture.copy().join(name)).unwrap();
        assert_eq!((about.uid(), about.gid()), (12_345, 12_345));
    }
    let why = "(a private file of another user that has several names)";
    let left_out = [format!("linked-other {why}"), format!("linked-root {why}")];
    assert_eq!(fixture.index.left_out(), left_out);
}

/// Nests directories so deeply that no path reaches the innermost.
fn bury(directory: &Path) {
    let name = "d".repeat(200);
    fs::create_dir(directory.join(&name)).unwrap();
    fs::write(directory.join(&name).join("deep"), "x").unwrap();
    for _ in 0..60 {
        fs::create_dir(directory.join("next")).unwrap();
        fs::rename(directory.join(&name), directory.join("next").join(&name)).unwrap();
        fs::rename(directory.join("next"), directory.join(&name)).unwrap();
    }
}

#[test]
fn directories_that_no_path_reaches_do_no_harm() {
    let mut fixture = Fixture::new();
    bury(&fixture.home);
    fixture.write("file", "1");
    fixture.sync();
    assert_eq!(fs::read(fixture.copy().join("file")).unwrap(), b"1");
    assert!(fixture.index.left_out()[0].ends_with("(paths of more than 4,095 bytes below it)"));
    let mut sent = Vec::new();
    Source::new(&fixture.home, &fixture.skip, fixture.uid).export(&mut sent).unwrap();

    let trash = fixture.home.with_file_name("trash");
    let mut trash = Trash::open(&trash).unwrap();
    let parent = fs::File::open(fixture.home.parent().unwrap()).unwrap().into();
    trash.remove(&parent, b"home").unwrap();
    assert!(!fixture.home.exists());
    trash.empty().unwrap();
    assert_eq!(fs::read_dir(fixture.home.with_file_name("trash")).unwrap().count(), 0);
}
