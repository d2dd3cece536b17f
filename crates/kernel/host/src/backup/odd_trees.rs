//! A HOME that a backup accepts comes back equal, and a HOME that fails costs no other HOME.
//!
//! The tests run the `restic` in `PATH`. `ODD_TREES=FIRST..END` chooses other seeds.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use fleet_home::{Homes, Index, Skip, Source};
use fleet_proto::{
    convert::host::agent_key,
    home::{SyncEnd, SyncResponse},
    host::{BackedUpHome, Point, Repository},
    v1::BackupCredentials,
};
use fleet_restic::{Effort, Restic};
use fleet_types::AgentId;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use rustix::fs::{self as raw, AtFlags, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags};

use super::{
    fetching::{SavedHome, clear, download_each},
    upload::store_readable,
};

const NAMES: [&[u8]; 10] = [
    b".fleet-cluster-folded-1",
    b"0.path",
    b"caf\xe9",
    b"caf\xef\xbf\xbd",
    b"a\nb",
    b"\\",
    b"\"*[?",
    b" ",
    b"-rf",
    b"...",
];
const PATH_BYTES_MAX: usize = 4_095;

fn open(root: &File, path: &[u8], flags: OFlags) -> File {
    raw::openat(root, if path.is_empty() { b"." } else { path }, flags, Mode::RWXU).unwrap().into()
}

fn join(parent: &[u8], name: &[u8]) -> Vec<u8> {
    if parent.is_empty() { name.to_vec() } else { [parent, b"/", name].concat() }
}

fn noise(random: &mut StdRng, lengths: &[usize]) -> Vec<u8> {
    (0..*lengths.choose(random).unwrap()).map(|_| random.random_range(b'0'..=255)).collect()
}

/// Fills a directory with the tree of a seed.
fn grow(home: &Path, seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let root = File::open(home).unwrap();
    let (mut directories, mut files, mut links) = (vec![Vec::new()], vec![], vec![]);
    let step = *[40, 202, 255].choose(random).unwrap();
    for _ in 0..[0, 1_030, 4_090, 4_090].choose(random).unwrap() / (step + 1) {
        let path = join(directories.last().unwrap(), &noise(random, &[step]));
        raw::mkdirat(&root, &path, Mode::RWXU).unwrap();
        directories.push(path);
    }
    let deepest = directories.len() - 1;
    for _ in 0..random.random_range(0..60) {
        let parent =
            *[0, deepest, random.random_range(0..directories.len())].choose(random).unwrap();
        let name = match random.random() {
            true => NAMES.choose(random).unwrap().to_vec(),
            false => noise(random, &[1, 9, 255]),
        };
        let mut path = join(&directories[parent], &name);
        path.truncate(PATH_BYTES_MAX);
        if raw::statat(&root, &path, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            continue;
        }
        match (random.random_range(0..6), files.choose(random)) {
            (0, _) => {
                raw::mkdirat(&root, &path, Mode::RWXU).unwrap();
                directories.push(path);
            }
            (1, _) => {
                let targets = [b"../gone".to_vec(), noise(random, &[3, 4_095])];
                raw::symlinkat(targets.choose(random).unwrap(), &root, &path).unwrap();
                links.push(path);
            }
            (2, Some(first)) => raw::linkat(&root, first, &root, &path, AtFlags::empty()).unwrap(),
            (kind, _) => {
                let file = open(&root, &path, OFlags::CREATE | OFlags::WRONLY);
                let hole = if kind == 3 { 20 << 20 } else { 0 };
                file.set_len(hole * random.random_range(0..3)).unwrap();
                file.write_all_at(&noise(random, &[0, 1, 5_000]), hole).unwrap();
                files.push(path);
            }
        }
    }
    for path in files.iter().chain(&directories) {
        let file = open(&root, path, OFlags::RDONLY);
        if random.random_ratio(1, 4) {
            let name = [b"user.", &noise(random, &[1, 250])[..]].concat();
            raw::fsetxattr(&file, name, &noise(random, &[0, 900]), XattrFlags::empty()).unwrap();
        }
        raw::fchmod(&file, Mode::from_raw_mode(random.random_range(0..=0o1777))).unwrap();
    }
    for path in files.iter().chain(&links).chain(&directories[1..]) {
        let tv_sec = *[-1_000_000_000, 0, 1_700_000_000, 9_000_000_000].choose(random).unwrap();
        let time = Timespec { tv_sec, tv_nsec: random.random_range(0..1_000_000_000) };
        let times = Timestamps { last_access: time, last_modification: time };
        raw::utimensat(&root, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
    }
}

/// Returns a checksum of the blocks of a file that have more than zeros, and of their offsets.
fn content(file: &File) -> u32 {
    let (mut sum, mut offset) = (crc32fast::Hasher::new(), 0);
    while let Ok(start) = raw::seek(file, raw::SeekFrom::Data(offset)) {
        let mut block = [0; 4_096];
        offset = start + file.read_at(&mut block, start).unwrap() as u64;
        if block != [0; 4_096] {
            sum.update(&start.to_le_bytes());
            sum.update(&block);
        }
    }
    sum.finalize()
}

/// Describes each path in a directory, without any code of the product.
fn describe(home: &Path) -> BTreeMap<Vec<u8>, String> {
    let root = File::open(home).unwrap();
    let (mut all, mut pending) = (BTreeMap::new(), vec![Vec::new()]);
    while let Some(path) = pending.pop() {
        let about = open(&root, &path, OFlags::PATH | OFlags::NOFOLLOW).metadata().unwrap();
        let mut facts = vec![format!("{:o} {:?}", about.mode(), about.modified().unwrap())];
        if about.is_symlink() {
            facts.push(format!("{:?}", raw::readlinkat(&root, &path, Vec::new()).unwrap()));
        } else {
            let file = open(&root, &path, OFlags::RDONLY);
            let (mut names, mut value) = ([0_u8; 4_096], [0_u8; 4_096]);
            raw::flistxattr(&file, &mut names[..]).unwrap();
            for name in names.split(|byte| *byte == 0).filter(|name| name.starts_with(b"user.")) {
                let length = raw::fgetxattr(&file, name, &mut value[..]).unwrap();
                facts.push(format!("{}={}", name.escape_ascii(), value[..length].escape_ascii()));
            }
            if about.is_dir() {
                let names = raw::Dir::new(file).unwrap();
                let names = names.map(|entry| entry.unwrap().file_name().to_bytes().to_vec());
                let names = names.filter(|name| name != b"." && name != b"..");
                pending.extend(names.map(|name| join(&path, &name)));
            } else {
                let mib = about.blocks() >> 11;
                facts.push(format!("{} {} {mib} {}", about.len(), about.nlink(), content(&file)));
            }
        }
        all.insert(path, facts.join(" "));
    }
    all
}

struct Bench {
    top: tempfile::TempDir,
    restic: Restic,
}

impl Bench {
    fn new() -> Self {
        // The path is as long as the path below which a node links its HOMEs.
        let top = tempfile::Builder::new().prefix("odd-tree").tempdir_in("/var/tmp").unwrap();
        let location = top.path().join("repository").to_str().unwrap().to_owned();
        let credentials = Some(BackupCredentials { password: "tea".into(), ..Default::default() });
        let restic = Restic::new(Repository { location, credentials }, Default::default());
        let restic = restic.unwrap().with_cache(top.path().join("cache"));
        restic.run(Effort::Lookup, &["init"]).unwrap();
        Self { top, restic }
    }

    fn directory(&self, path: &str) -> PathBuf {
        let path = self.top.path().join(path);
        fs::create_dir_all(&path).unwrap();
        path
    }

    /// Copies a HOME and links the copy, as a backup does. Also returns what the copy lacks.
    fn stage(&self, agent: &AgentId, home: &Path) -> (Point, Vec<String>) {
        let store = Homes::new(&self.directory("copies")).of(agent);
        let mut receiver = store.receive(2_000_001).unwrap();
        let (skip, mut index) = (Skip::default(), Index::default());
        let mut source = Source::new(home, &skip, 0);
        source.reader = receiver.abilities();
        let mut add = |changes| {
            receiver.add(SyncResponse { changes, ..Default::default() }).map_err(io::Error::other)
        };
        source.sync(&mut index, None, &mut add).unwrap();
        let end = Some(SyncEnd { base: 1, ..Default::default() });
        receiver.add(SyncResponse { end, ..Default::default() }).unwrap();
        receiver.finish().unwrap();
        let to = self.directory("homes/f").join(agent.agent.as_str());
        // The second backup shows that the first one has not changed the copy.
        store.link_copy(&to).unwrap();
        clear(&to).unwrap();
        (store.link_copy(&to).unwrap(), index.left_out())
    }

    fn store(&self) -> String {
        self.restic.store(&self.directory("homes"), "n1", &[], true).unwrap()
    }

    /// Makes a HOME for restic, without folding, whose deepest path has this many bytes.
    fn unfolded(&self, name: &str, bytes: usize) {
        let home = self.directory(&format!("homes/f/{name}"));
        fs::write(home.join("note"), name).unwrap();
        let (root, mut path) = (File::open(home).unwrap(), Vec::new());
        while path.len() < bytes {
            path = join(&path, &[b'd'; 250]);
            path.truncate(bytes);
            raw::mkdirat(&root, &path, Mode::RWXU).unwrap();
        }
    }

    /// Returns the note in each HOME, or its failure.
    fn notes(&self, saved: &[SavedHome]) -> BTreeMap<String, Result<String, String>> {
        let mut notes = BTreeMap::new();
        download_each(&self.restic, saved, &self.directory("down"), &mut |home, result| {
            let note = result.map(|it| fs::read_to_string(it.join("note")).unwrap());
            assert_eq!(notes.insert(home.agent.agent.to_string(), note), None);
        })
        .unwrap();
        notes
    }
}

fn id(name: &str) -> AgentId {
    format!("f/{name}").parse().unwrap()
}

fn saved(name: &str, snapshot: &str, bytes: u64) -> SavedHome {
    let state = Point { bytes, ..Point::default() };
    SavedHome { agent: id(name), snapshot: snapshot.into(), state }
}

#[test]
#[ignore = "needs root"]
fn every_tree_comes_back_equal_but_for_what_the_backup_has_named() {
    let seeds = std::env::var("ODD_TREES").unwrap_or("0..16".into());
    let (first, end) = seeds.split_once("..").unwrap();
    let bench = Bench::new();
    let (mut expected, mut all) = (BTreeMap::new(), Vec::new());
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let name = format!("seed-{seed}");
        let home = bench.directory(&name);
        grow(&home, seed);
        expected.insert(id(&name), describe(&home));
        let root = File::open(&home).unwrap();
        let time = root.metadata().unwrap().modified().unwrap();
        raw::mknodat(&root, "pipe", FileType::Fifo, Mode::RWXU, 0).unwrap();
        root.set_modified(time).unwrap();
        let (state, left_out) = bench.stage(&id(&name), &home);
        assert_eq!(left_out, ["pipe (a socket, pipe or device)"], "{name}");
        all.push((name, state.bytes));
    }
    let snapshot = bench.store();
    let all: Vec<_> = all.iter().map(|(name, bytes)| saved(name, &snapshot, *bytes)).collect();
    download_each(&bench.restic, &all, &bench.directory("down"), &mut |home, result| {
        let agent = &home.agent;
        let mut found = describe(&result.unwrap_or_else(|why| panic!("{agent}: {why}")));
        for (path, facts) in expected.remove(agent).unwrap() {
            assert_eq!(found.remove(&path), Some(facts), "{agent}: {}", path.escape_ascii());
        }
        assert!(found.is_empty(), "{agent} has more: {found:?}");
    })
    .unwrap();
    assert!(expected.is_empty());
}

#[test]
#[ignore = "needs root"]
fn an_unreadable_or_huge_home_fails_alone_and_the_deepest_unfolded_home_is_restored() {
    let bench = Bench::new();
    let mut homes = [("a", 0), ("b", 4_061), ("unreadable", 4_095)].map(|(name, bytes)| {
        bench.unfolded(name, bytes);
        let (agent, state) = (Some(agent_key(&id(name))), Some(Point::default()));
        BackedUpHome { agent, state, ..Default::default() }
    });
    let stage = bench.directory("homes");
    let store = || bench.restic.store(&stage, "n1", &[], true);
    let snapshot = store_readable(&stage, &mut homes, store).unwrap();
    assert_eq!(homes.each_ref().map(|home| home.state.is_some()), [true, true, false]);

    let sizes = [("a", 1), ("b", 1), ("unreadable", 1), ("huge", 1 << 60)];
    let notes = bench.notes(&sizes.map(|(name, bytes)| saved(name, &snapshot, bytes)));
    assert_eq!(notes["a"], Ok("a".into()));
    assert_eq!(notes["b"], Ok("b".into()));
    for (name, why) in [("unreadable", "lacks"), ("huge", "no room")] {
        assert!(notes[name].as_ref().is_err_and(|it| it.contains(why)), "{notes:?}");
    }
}

/// Deletes the files that the first of two snapshots has put into a folder of the repository.
fn lose(folder: &str) {
    let bench = Bench::new();
    bench.unfolded("hurt", 0);
    bench.store();
    let first = walkdir::WalkDir::new(bench.directory(folder)).into_iter().flatten();
    let first: Vec<_> = first.filter(|entry| entry.file_type().is_file()).collect();
    // The HOME gets a new list of files, so that only the content of a file is lost.
    fs::write(bench.directory("homes/f/hurt").join("more"), "").unwrap();
    bench.unfolded("a", 0);
    let snapshot = bench.store();
    first.iter().for_each(|entry| fs::remove_file(entry.path()).unwrap());
    let all = [saved("hurt", &snapshot, 1), saved("a", &snapshot, 1)];
    let notes = bench.notes(&all);
    assert!(notes["a"] == Ok("a".into()) && notes["hurt"].is_err(), "{notes:?}");

    clear(&bench.directory("repository")).unwrap();
    let to = bench.directory("down");
    assert!(download_each(&bench.restic, &all, &to, &mut |_, _| panic!("a result")).is_err());
}

#[test]
#[ignore = "needs root"]
fn a_lost_object_costs_only_its_home_and_a_lost_target_blames_no_home() {
    lose("repository/data");
}

#[test]
#[ignore = "needs root"]
fn a_lost_index_costs_only_its_home() {
    lose("repository/index");
}
