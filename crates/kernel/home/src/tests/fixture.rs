//! A HOME on one node and its copy on another.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use fleet_proto::home::{SyncEnd, SyncResponse};
use tempfile::TempDir;

use crate::{
    Abilities, Freezer, HomeLabel, HomeStore, Homes, Index, Limits, Receiver, Round, Skip, Source,
    SourceError, Watcher,
};

pub(super) struct Fixture {
    _dir: TempDir,
    /// HOME on the node where the agent runs.
    pub(super) home: PathBuf,
    /// Files of the agent on the other node.
    pub(super) store: HomeStore,
    pub(super) index: Index,
    pub(super) base: u64,
    pub(super) uid: u32,
    pub(super) skip: Skip,
    pub(super) watcher: Option<Watcher>,
    pub(super) limits: Limits,
    pub(super) reader: Abilities,
    /// True if acknowledgements wait for the rounds.
    pub(super) is_awaited: bool,
}

/// An agent that runs, and changes files only between two rounds.
pub(super) struct Running;

impl Freezer for Running {
    fn freeze(&self) -> io::Result<()> {
        Ok(())
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

impl Fixture {
    pub(super) fn new() -> Self {
        // Syncing files to disk takes most of the time elsewhere.
        Self::inside(tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap())
    }

    pub(super) fn inside(dir: TempDir) -> Self {
        let home = dir.path().join("home");
        fs::create_dir(&home).unwrap();
        fs::set_permissions(&home, fs::Permissions::from_mode(0o700)).unwrap();
        let store = Homes::new(&dir.path().join("other")).of(&"sales/alice".parse().unwrap());
        let uid = fs::metadata(&home).unwrap().uid();
        let (index, skip) = (Index::default(), Skip::default());
        // A busy machine can stall a round for longer than the usual limits of a freeze.
        let frozen = Duration::from_secs(60);
        // A sweep would hide a change that no event has reported.
        let limits =
            Limits { frozen, frozen_long: frozen, sweep_rounds: None, ..Limits::default() };
        let reader = Abilities { takes_extended_attributes: true };
        Self {
            _dir: dir,
            home,
            store,
            index,
            base: 0,
            uid,
            skip,
            watcher: None,
            limits,
            reader,
            is_awaited: false,
        }
    }

    /// Returns a fixture that learns changes from the kernel.
    pub(super) fn watched() -> Self {
        let watcher = Watcher::without_threads(usize::MAX, usize::MAX).unwrap();
        Self { watcher: Some(watcher), ..Self::new() }
    }

    /// Lets even a small HOME get watches for its files, up to `files_max`.
    pub(super) fn watch_each_file(&mut self, files_max: usize) {
        let mut watcher = Watcher::without_threads(usize::MAX, files_max).unwrap();
        watcher.few_files = 0;
        self.watcher = Some(watcher);
    }

    pub(super) fn source(&self) -> Source<'_> {
        let mut source = Source::new(&self.home, &self.skip, self.uid);
        (source.watcher, source.limits) = (self.watcher.as_ref(), self.limits);
        source.reader = self.reader;
        source.is_awaited = self.is_awaited;
        source
    }

    pub(super) fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.home.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    pub(super) fn copy(&self) -> PathBuf {
        self.store.home().parent().unwrap().parent().unwrap().join(".homes/sales/alice/copy")
    }

    pub(super) fn label(&self, generation: u64) -> HomeLabel {
        HomeLabel { uid: self.uid, generation }
    }

    /// Starts to receive. Fills the index if the copy has another base.
    pub(super) fn receive(&mut self) -> Receiver {
        let receive =
            if self.is_awaited { HomeStore::receive_deferring } else { HomeStore::receive };
        let receiver = receive(&self.store, self.uid).unwrap();
        if receiver.base() != self.base || self.base == 0 {
            self.index = Index::default();
            let mut add = |known| {
                self.index.add_known(known);
                Ok(())
            };
            receiver.known(&mut add).unwrap();
        }
        receiver
    }

    /// Reads HOME and returns all messages.
    pub(super) fn read(
        &mut self,
        freezer: Option<&dyn Freezer>,
    ) -> Result<(Round, Vec<SyncResponse>), SourceError> {
        let mut messages = Vec::new();
        let mut index = std::mem::take(&mut self.index);
        let round = self.source().sync(&mut index, freezer, &mut |changes| {
            messages.push(SyncResponse { changes, ..SyncResponse::default() });
            Ok(())
        });
        self.index = index;
        let round = round?;
        self.base += u64::from(round.changed);
        let (base, entries, bytes) = (self.base, round.entries, round.bytes);
        let end = Some(SyncEnd {
            base,
            entries,
            bytes,
            generation: 1,
            digest: Some(round.digest),
            ..SyncEnd::default()
        });
        messages.push(SyncResponse { end, ..SyncResponse::default() });
        Ok((round, messages))
    }

    /// Brings the copy up to date, and returns the messages.
    pub(super) fn sync_with(
        &mut self,
        freezer: Option<&dyn Freezer>,
    ) -> (Round, Vec<SyncResponse>) {
        let mut receiver = self.receive();
        let (round, messages) = self.read(freezer).unwrap();
        for message in &messages {
            receiver.add(message.clone()).unwrap();
        }
        receiver.finish().unwrap();
        (round, messages)
    }

    pub(super) fn sync(&mut self) -> (Round, Vec<SyncResponse>) {
        self.sync_with(None)
    }

    pub(super) fn assert_equal(&self) {
        if self.is_awaited {
            self.store.complete_copy().unwrap();
        }
        assert_same(&contents(&self.home), &contents(&self.copy()));
        assert_eq!(hard_links(&self.home), hard_links(&self.copy()));
        assert_ne!(self.store.check_copy(&mut Default::default()).unwrap(), Some(false));
    }
}

/// Lets the kernel's clock tick, so that the next round trusts the times of all files.
pub(super) fn settle() {
    // The time of the last change cannot be set, so the test has to wait.
    let began = SystemTime::now();
    while began.elapsed().unwrap() < Duration::from_millis(11) {
        std::thread::yield_now();
    }
}

/// Returns the names of each file that has several names in a directory.
pub(super) fn hard_links(root: &Path) -> BTreeSet<Vec<Vec<u8>>> {
    let mut names: BTreeMap<u64, Vec<Vec<u8>>> = BTreeMap::new();
    for path in contents(root).into_keys() {
        let about = fs::symlink_metadata(root.join(OsStr::from_bytes(&path))).unwrap();
        if about.is_file() {
            names.entry(about.ino()).or_default().push(path);
        }
    }
    names.into_values().filter(|names| names.len() > 1).collect()
}

/// Returns the size of all data in the messages.
pub(super) fn data_bytes(messages: &[SyncResponse]) -> usize {
    let changes = messages.iter().flat_map(|message| &message.changes);
    changes.flat_map(|change| &change.blocks).map(|block| block.data.len()).sum()
}

/// Everything in a directory: kind, permissions, time of modification and content by path.
pub(super) type Contents = BTreeMap<Vec<u8>, (u32, i64, i64, Vec<u8>)>;

pub(super) fn contents(root: &Path) -> Contents {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let about = fs::symlink_metadata(&path).unwrap();
        let content = if about.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            Vec::new()
        } else if about.is_symlink() {
            fs::read_link(&path).unwrap().as_os_str().as_bytes().to_vec()
        } else if about.is_file() {
            fs::read(&path).unwrap()
        } else {
            continue;
        };
        let name = path.strip_prefix(root).unwrap().as_os_str().as_bytes().to_vec();
        found.insert(name, (about.mode(), about.mtime(), about.mtime_nsec(), content));
    }
    found
}

pub(super) fn assert_same(left: &Contents, right: &Contents) {
    for (path, entry) in left {
        let shown = String::from_utf8_lossy(path);
        let Some(other) = right.get(path) else { panic!("{shown} is missing on the right") };
        let shorten = |(mode, seconds, nanos, content): &(u32, i64, i64, Vec<u8>)| {
            (format!("{mode:o}"), *seconds, *nanos, content.len())
        };
        assert_eq!(shorten(entry), shorten(other), "{shown}");
        assert!(entry.3 == other.3, "{shown} has another content");
    }
    let missing = right.keys().find(|path| !left.contains_key(*path));
    assert_eq!(missing.map(|path| String::from_utf8_lossy(path)), None, "missing on the left");
}
