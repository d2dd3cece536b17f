//! HOMEs become archives, and archives become HOMEs.

use std::{
    fs,
    os::unix::fs::{MetadataExt, symlink},
    path::Path,
    time::{Duration, SystemTime},
};

use tar::{Builder, EntryType, Header};

use super::fixture::{Fixture, assert_same, contents};
use crate::StoreError;

/// An entry: path, kind, and target of a link or content of a file.
type Entry = (&'static str, EntryType, &'static str);

fn archive(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (path, kind, content) in entries {
        let mut header = Header::new_gnu();
        // Writes also paths that the library refuses.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(if kind.is_dir() { 0o755 } else { 0o644 });
        header.set_size(0);
        let mut data: &[u8] = b"";
        if matches!(kind, EntryType::Symlink | EntryType::Link) {
            header.set_link_name_literal(content).unwrap();
        } else {
            data = content.as_bytes();
            header.set_size(data.len() as u64);
        }
        header.set_cksum();
        archive.append(&header, data).unwrap();
    }
    archive.into_inner().unwrap()
}

#[test]
fn an_exported_home_can_be_imported() {
    let fixture = Fixture::new();
    fixture.write(".openclaw/openclaw.json", "{}");
    fixture.write(&format!("{}/{}", "d".repeat(150), "f".repeat(150)), vec![3; 700_000]);
    fixture.write("empty", "");
    symlink("/nowhere//else", fixture.home.join("link")).unwrap();
    symlink("t".repeat(300), fixture.home.join("long-link")).unwrap();
    let sparse = fs::File::create(fixture.home.join("sparse")).unwrap();
    sparse.set_len(8 << 20).unwrap();
    for entry in fs::read_dir(&fixture.home).unwrap().map(Result::unwrap) {
        if !entry.file_type().unwrap().is_symlink() {
            let past = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
            fs::File::open(entry.path()).unwrap().set_modified(past).unwrap();
        }
    }
    let mut exported = Vec::new();
    let entries = fixture.source().export(&mut exported).unwrap();
    assert_eq!(entries, 8);

    let label = fixture.label(3);
    let imported = fixture.store.import(&mut exported.as_slice(), u64::MAX, label).unwrap();
    assert_eq!((imported.entries, imported.replaced), (8, None));
    assert!(fixture.store.is_unchecked());
    fixture.store.note_checked().unwrap();
    fixture.store.note_checked().unwrap();
    assert!(!fixture.store.is_unchecked());
    assert_eq!(fixture.store.home_label(), Some(label));
    let home = fixture.store.home();
    // Archives have whole seconds.
    let whole = |root: &Path| {
        let mut contents = contents(root);
        contents.values_mut().for_each(|entry| entry.2 = 0);
        contents
    };
    assert_same(&whole(&fixture.home), &whole(home));
    assert!(fs::metadata(home.join("sparse")).unwrap().blocks() < 100);

    // GNU tar agrees.
    let unpacked = tempfile::tempdir().unwrap();
    let file = unpacked.path().with_extension("tar");
    fs::write(&file, &exported).unwrap();
    let mut tar = std::process::Command::new("tar");
    let status = tar.arg("-xpf").arg(&file).arg("-C").arg(unpacked.path()).status().unwrap();
    fs::remove_file(&file).unwrap();
    assert!(status.success());
    assert_same(&whole(&fixture.home), &whole(unpacked.path()));
}

#[test]
fn archives_of_other_programs_can_be_imported() {
    let fixture = Fixture::new();
    fixture.write(".openclaw/openclaw.json", "{}");
    fixture.write(".openclaw/a", vec![5; 10_000]);
    fs::hard_link(fixture.home.join(".openclaw/a"), fixture.home.join(".openclaw/b")).unwrap();
    let sparse = fs::File::create(fixture.home.join(".openclaw/sparse")).unwrap();
    sparse.set_len(1 << 20).unwrap();
    let archive = |arguments: &[&str]| {
        let mut tar = std::process::Command::new("tar");
        let output = tar.args(arguments).current_dir(&fixture.home).output().unwrap();
        assert!(output.status.success());
        output.stdout
    };
    for arguments in [
        ["--format=gnu", "--sparse", "-c", "."],
        ["--format=gnu", "--sparse", "-c", ".openclaw"],
        ["--format=pax", "--no-acls", "-c", "./.openclaw/"],
    ] {
        let bytes = archive(&arguments);
        let label = fixture.label(3);
        let imported = fixture.store.import(&mut bytes.as_slice(), 3 << 20, label).unwrap();
        assert_eq!(imported.entries, 5);
        let read = |path| fs::read(fixture.store.home().join(path)).unwrap();
        assert_eq!(read(".openclaw/openclaw.json"), b"{}");
        assert_eq!((read(".openclaw/a"), read(".openclaw/b")), (vec![5; 10_000], vec![5; 10_000]));
        assert_eq!(read(".openclaw/sparse"), vec![0; 1 << 20]);
    }
    assert_eq!(fixture.store.points().len(), 3, "HOME and the two that were replaced");
    let bytes = archive(&["--format=pax", "--sparse", "-c", "."]);
    let error = fixture.store.import(&mut bytes.as_slice(), 3 << 20, fixture.label(4)).unwrap_err();
    assert!(error.to_string().contains("--format=gnu"), "{error}");
}

#[test]
fn unsafe_archives_are_refused() {
    let (file, link) = (EntryType::Regular, EntryType::Symlink);
    let cases: &[(&str, &[Entry])] = &[
        ("\"/a\" leads out", &[("/a", file, "x")]),
        ("\"a/../../b\" leads out", &[("a/../../b", file, "x")]),
        ("through a link", &[("a", link, "/tmp"), ("a/b", file, "x")]),
        ("through a link", &[("a", link, "b"), ("a/c/d", file, "x")]),
        ("kind Char", &[("a", EntryType::Char, "")]),
        ("kind Block", &[("a", EntryType::Block, "")]),
        ("leads out", &[("a", EntryType::Link, "../../b")]),
        ("leads out", &[("a", EntryType::Link, "/etc/passwd")]),
        ("no such file", &[("a", link, "/etc"), ("b", EntryType::Link, "a/passwd")]),
        ("no such file", &[("a", link, "/etc/passwd"), ("b", EntryType::Link, "a")]),
        ("larger than", &[("a", file, "0123456789"), ("b", file, "0")]),
        ("no files", &[]),
        ("no files", &[("./", EntryType::Directory, "")]),
    ];
    let fixture = Fixture::new();
    for (expected, entries) in cases {
        let bytes = archive(entries);
        let error = fixture.store.import(&mut bytes.as_slice(), 10, fixture.label(1)).unwrap_err();
        assert!(matches!(error, StoreError::InvalidArchive { .. }), "{error}");
        assert!(error.to_string().contains(expected), "{error} instead of {expected}");
        assert!(!fixture.store.home().exists());
    }
    for (expected, bytes) in [
        ("compressed", &b"\x1f\x8b\x08\0"[..]),
        ("no tar archive", &[b'x'; 2000]),
        ("", &archive(&[("a", file, &"x".repeat(2000))])[..1000]),
    ] {
        let error = fixture.store.import(&mut &*bytes, 9999, fixture.label(1)).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn a_link_that_is_replaced_is_not_followed() {
    let fixture = Fixture::new();
    let outside = fixture.home.join("outside");
    fs::write(&outside, "untouched").unwrap();
    let target = outside.to_str().unwrap();
    let file = EntryType::Regular;
    let bytes = archive(&[("a", EntryType::Symlink, target), ("a", file, "written")]);
    fixture.store.import(&mut bytes.as_slice(), 100, fixture.label(1)).unwrap();
    assert_eq!(fs::read(&outside).unwrap(), b"untouched");
    assert_eq!(fs::read(fixture.store.home().join("a")).unwrap(), b"written");
}

#[test]
fn an_archive_that_is_cut_between_two_files_changes_nothing() {
    let fixture = Fixture::new();
    let bytes = archive(&[("a", EntryType::Regular, "x"), ("b", EntryType::Regular, "y")]);
    for length in [1_024, 2_048] {
        let error = fixture.store.import(&mut &bytes[..length], 10, fixture.label(1)).unwrap_err();
        assert!(error.to_string().contains("without its end mark"), "{error}");
        assert!(!fixture.store.home().exists());
    }
}

#[test]
fn a_huge_name_is_refused_before_it_is_read() {
    let fixture = Fixture::new();
    let header = |kind, size| {
        let mut header = Header::new_gnu();
        header.set_path("a").unwrap();
        header.set_mode(0o644);
        header.set_entry_type(kind);
        header.set_size(size);
        let gnu = header.as_gnu_mut().unwrap();
        gnu.sparse[0].set_offset(4 << 20);
        gnu.sparse[0].set_length(0);
        gnu.set_real_size(4 << 20);
        header.set_cksum();
        header.as_bytes().to_vec()
    };
    let name = header(EntryType::GNULongName, 1 << 40);
    let after_hole = [header(EntryType::GNUSparse, 0), name.clone()].concat();
    for mut bytes in [name, after_hole, header(EntryType::XGlobalHeader, 1 << 40)] {
        bytes.resize(3 << 20, b'x');
        let error = fixture.store.import(&mut &bytes[..], 4 << 20, fixture.label(1)).unwrap_err();
        assert!(error.to_string().contains("more than 1 MiB"), "{error}");
    }
}

#[test]
fn the_last_entry_of_a_name_counts() {
    let (file, link, directory) = (EntryType::Regular, EntryType::Link, EntryType::Directory);
    let cases: &[&[Entry]] = &[
        &[("a", directory, ""), ("a/b", directory, ""), ("a", file, "last")],
        &[("a", file, "x"), ("b", file, "y"), ("b", link, "a"), ("b", file, "last")],
        &[("a", file, "last"), ("new/b", link, "a")],
        &[("a", file, "last"), ("a", link, "a")],
    ];
    let fixture = Fixture::new();
    for entries in cases {
        fixture.store.import(&mut &archive(entries)[..], 100, fixture.label(1)).unwrap();
        let path = fixture.store.home().join(entries.last().unwrap().0);
        assert_eq!(fs::read(path).unwrap(), b"last", "{entries:?}");
    }
    let bytes = archive(&[("a", file, "x"), (".", link, "a")]);
    let error = fixture.store.import(&mut &bytes[..], 100, fixture.label(1)).unwrap_err();
    assert!(error.to_string().contains("HOME must be a directory"), "{error}");
}

#[test]
fn long_names_and_targets_keep_their_bytes() {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt};
    let fixture = Fixture::new();
    let (name, target) = (OsStr::from_bytes(&[0xe4; 120]), "a//./".repeat(30));
    symlink(&target, fixture.home.join(name)).unwrap();
    let mut exported = Vec::new();
    fixture.source().export(&mut exported).unwrap();
    fixture.store.import(&mut exported.as_slice(), 100, fixture.label(1)).unwrap();
    assert_eq!(fs::read_link(fixture.store.home().join(name)).unwrap().to_str(), Some(&*target));
}

#[test]
fn an_upload_waits_beside_the_home_and_is_installed_once() {
    let fixture = Fixture::new();
    let store = &fixture.store;
    let upload = |id, text| {
        let bytes = archive(&[("note", EntryType::Regular, text)]);
        store.unpack_upload(id, &mut bytes.as_slice(), 1 << 20, fixture.uid).unwrap();
    };
    let install = |id| store.install_upload(id, fixture.label(1));
    let note = || fs::read_to_string(store.home().join("note")).unwrap();
    upload(1, "old");
    install(1).unwrap();
    upload(2, "abandoned");
    upload(3, "new");
    assert!(matches!(install(2), Err(StoreError::UploadLost)));
    assert_eq!(note(), "old");
    // The next release must find the files under these names.
    assert!(store.path("uploads/upload-3/note").exists());
    let replaced = install(3).unwrap().unwrap();
    store.write_receipt(3, &replaced).unwrap();
    assert_eq!(fs::read_to_string(store.path("uploads/receipt-3")).unwrap(), replaced);
    store.update_points(SystemTime::now()).unwrap();
    assert_eq!((note(), store.receipt(3)), ("new".into(), Some(replaced)));
    store.update_points(SystemTime::now() + Duration::from_secs(7_200)).unwrap();
    assert_eq!(store.receipt(3), None);
    upload(4, "purged");
    store.erase(u32::MAX).unwrap();
    assert!(!store.path("uploads").exists());
}
