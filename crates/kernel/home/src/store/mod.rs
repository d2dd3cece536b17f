//! HOMEs, copies and points on this node.
//!
//! This file says where each of them lies. `work.rs` lets one operation at a time change the files,
//! `install.rs` replaces a HOME, `points.rs` keeps earlier states, and `versions.rs` those from
//! before an upgrade. `retention.rs` says how many points stay, and `moving.rs` receives the points
//! of another node. `erase.rs` erases the states of purged agents, and `backup.rs` serves backups.
//! `growth.rs` says how much room an update needs, `freeing.rs` makes room, and `files.rs` lists
//! and removes single files of a HOME. `uploads.rs` holds archives until their agents stop.
//! `own_points.rs` makes points without a copy. `checks.rs` reads files back, and `expiry.rs`
//! deletes what an agent has left here. `numbers.rs` stores the numbers of a HOME's states, and
//! `ages.rs` the running time since each point. `builds.rs` has the results of builds.

mod ages;
mod backup;
mod builds;
mod checks;
mod erase;
mod expiry;
mod files;
mod freeing;
mod growth;
mod install;
mod labels;
mod moving;
mod numbers;
mod own_points;
mod points;
mod retention;
mod share;
mod uploads;
mod versions;
mod work;

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use fleet_proto::host::Point;
use fleet_types::{AgentId, ClusterId, ExactVersion, FleetName};

use self::labels::HomeFile;
pub use self::{
    builds::{BuildFolder, platform},
    labels::{CopyLabel, HomeLabel, Origin},
    moving::PointReceiver,
    own_points::OwnPointError,
    retention::{is_same_state, retained},
    versions::VERSION_FILE,
};
pub(crate) use self::{growth::Growth, install::Basis, work::Work};
use crate::{
    Receiver,
    error::{At, FileError},
    journal::{self, Tail},
    room::{NoRoom, Purpose, Room},
};

/// Directory with the copies and points of all agents. No fleet can have this name.
const STORE: &str = ".homes";

/// The directory with the HOMEs of all agents: `FLEET/AGENT` is a HOME, and `.homes/FLEET/AGENT`
/// has the agent's copy and points.
#[derive(Clone, Debug)]
pub struct Homes {
    root: PathBuf,
    /// Id of the node's cluster; 0 if the caller does not tell clusters apart.
    cluster: u64,
}

impl Homes {
    /// Returns the HOMEs in the directory `root`, which is `/var/lib/fleets` outside tests.
    pub fn new(root: &Path) -> Self {
        Self { root: root.into(), cluster: 0 }
    }

    /// Returns the HOMEs as a node of `cluster` sees them. States of other clusters have the uid 0.
    #[must_use]
    pub fn in_cluster(self, cluster: &ClusterId) -> Self {
        let cluster = u64::from_str_radix(cluster.as_str(), 16).expect("an id has 16 hex digits");
        Self { cluster, ..self }
    }

    /// Returns the files of one agent. They need not exist.
    pub fn of(&self, id: &AgentId) -> HomeStore {
        let path = |root: PathBuf| root.join(id.fleet.as_str()).join(id.agent.as_str());
        let store = path(self.root.join(STORE));
        HomeStore {
            home: path(self.root.clone()),
            store,
            cluster: self.cluster,
            purpose: Purpose::Cluster,
        }
    }

    /// Returns whether [`Homes::all`] would list an agent.
    pub fn contains(&self, id: &AgentId) -> bool {
        let files: HomeStore = self.of(id);
        files.home.exists() || files.store.exists()
    }

    /// Removes the empty directories of a fleet. No agent of the fleet may start meanwhile.
    pub fn remove_empty(&self, fleet: &FleetName) {
        for root in [self.root.clone(), self.root.join(STORE)] {
            // A directory that is not empty stays.
            let _ = fs::remove_dir(root.join(fleet.as_str()));
        }
    }

    /// Returns all agents that have a HOME, a copy or a point on this node, in order.
    pub fn all(&self) -> Vec<AgentId> {
        let names = |directory: &Path| {
            let entries = fs::read_dir(directory).into_iter().flatten().flatten();
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect::<Vec<_>>()
        };
        let mut found = Vec::new();
        for root in [self.root.clone(), self.root.join(STORE)] {
            for fleet in names(&root) {
                let agents = names(&root.join(&fleet)).into_iter();
                found.extend(agents.filter_map(|agent| format!("{fleet}/{agent}").parse().ok()));
            }
        }
        found.sort();
        found.dedup();
        found
    }
}

/// Result of [`HomeStore::import`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// Number of files, directories and links that were written.
    pub entries: u64,
    /// Name of the point that has the replaced HOME; none if there was no HOME.
    pub replaced: Option<String>,
}

/// Reason why an operation on a [`HomeStore`] failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The requested copy or point does not exist, or belongs to another agent.
    #[error("this node has no {state:?} of the agent's HOME")]
    NoState {
        /// `home`, `copy` or the name of a point.
        state: String,
    },
    /// The files of a state differ from their digest.
    #[error(
        "the state {state:?} is damaged: choose another one, or `agent home export` it and \
         import what is sound"
    )]
    Damaged {
        /// `copy` or the name of a point.
        state: String,
    },
    /// No state of the HOME can be read by an older version of the runtime.
    #[error("this node has no state of the agent's HOME from version {version}")]
    NoVersion {
        /// The older version.
        version: ExactVersion,
    },
    /// A message has a change that must not be applied.
    #[error("the change of {path:?} in a copy is not valid: {why}")]
    InvalidChange {
        /// Path below HOME.
        path: String,
        /// Reason, in words.
        why: &'static str,
    },
    /// The response ended too early.
    #[error("the other node did not send all changes; the copy is unchanged")]
    Incomplete,
    /// Another operation has changed the copy since the update began.
    #[error("the copy was changed during its update; try again")]
    Changed,
    /// Another archive is arriving for the same agent.
    #[error("another import of this HOME is running: wait until it has ended")]
    UploadRunning,
    /// The agent has moved since an upload, or the upload was discarded.
    #[error("the agent's node no longer has the upload: check the agent's files, and import again")]
    UploadLost,
    /// An archive cannot become a HOME.
    #[error("the archive is not valid: {why}")]
    InvalidArchive {
        /// Reason, in words.
        why: String,
    },
    /// The caller could not send a message.
    #[error("the list of files cannot be sent")]
    Send(#[source] io::Error),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(FileError),
    /// The write would use the reserve of the disk.
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    /// A caller has named a path that cannot be listed or removed.
    #[error("{path:?} {why}")]
    InvalidPath {
        /// The path, as the caller gave it.
        path: String,
        /// Reason, in words.
        why: &'static str,
    },
}

impl From<FileError> for StoreError {
    fn from(error: FileError) -> Self {
        let refusal: Option<&NoRoom> = error.source.get_ref().and_then(|it| it.downcast_ref());
        refusal.copied().map_or(Self::File(error), Self::NoRoom)
    }
}

impl StoreError {
    /// Returns whether the operation would succeed on a disk with more room.
    pub fn lacks_room(&self) -> bool {
        match self {
            Self::File(error) => error.source.kind() == io::ErrorKind::StorageFull,
            other => matches!(other, Self::NoRoom(_)),
        }
    }
}

/// The HOME, the copy and the points of one agent on this node.
#[derive(Clone, Debug)]
pub struct HomeStore {
    home: PathBuf,
    store: PathBuf,
    pub(crate) cluster: u64,
    pub(crate) purpose: Purpose,
}

impl HomeStore {
    /// Returns the same files, for writes that are admitted with `purpose`.
    #[must_use]
    pub fn writing_for(&self, purpose: Purpose) -> Self {
        Self { purpose, ..self.clone() }
    }

    /// Measures the disk with these files.
    pub fn room(&self) -> Room {
        Room::at(&self.store)
    }

    /// Completes what a crash has interrupted. Call this method for every agent when the daemon
    /// starts, so that the labels are right; other methods call it by themselves.
    pub fn recover(&self) -> Result<(), StoreError> {
        if self.store.exists() { Work::start(self).map(drop) } else { Ok(()) }
    }

    /// Returns the path of the HOME.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Returns the label of the HOME; none if there is no HOME or if it has no label.
    pub fn home_label(&self) -> Option<HomeLabel> {
        self.home_file().map(|file| file.label)
    }

    /// Returns where the HOME comes from; zeros if the HOME has no label.
    pub fn home_origin(&self) -> Origin {
        self.home_file().map(|file| file.origin).unwrap_or_default()
    }

    fn home_file(&self) -> Option<HomeFile> {
        let mut file: HomeFile = labels::read(&self.path("home.json"))?;
        file.origin.disown(&mut file.label.uid, self.cluster);
        self.home.exists().then_some(file)
    }

    /// Labels the HOME. Call this method before the agent starts.
    ///
    /// A HOME that had no label of this agent begins a new line.
    pub fn label_home(&self, label: HomeLabel) -> Result<(), StoreError> {
        if self.home_label() == Some(label) {
            return Ok(());
        }
        let _lock = self.lock_shared()?;
        let origin = match self.home_file().filter(|file| file.label.uid == label.uid) {
            Some(file) => Origin { cluster: self.cluster, ..file.origin },
            None => Origin::new_line(self.cluster, 0),
        };
        self.write_home_file(label, origin)
    }

    /// Adds the cluster to the label of a HOME of release 0.2.0, if the HOME still has `label`.
    pub fn note_cluster(&self, label: HomeLabel) -> Result<(), StoreError> {
        let is_old = |file: &HomeFile| file.label == label && file.origin.cluster == 0;
        if !self.home_file().as_ref().is_some_and(is_old) {
            return Ok(());
        }
        let _work = Work::start(self)?;
        let Some(file) = self.home_file().filter(is_old) else { return Ok(()) };
        self.write_home_file(label, Origin { cluster: self.cluster, ..file.origin })
    }

    fn write_home_file(&self, label: HomeLabel, origin: Origin) -> Result<(), StoreError> {
        let path = self.path("home.json");
        Ok(labels::write(&path, &HomeFile { label, origin }).at(&path)?)
    }

    /// Returns the label of the copy; none if there is no complete copy.
    pub fn copy_label(&self) -> Option<CopyLabel> {
        // The journal comes first, because it goes only after the label has its last round.
        let tail: Option<Tail> = Tail::read(self);
        let mut label = labels::read_copy(&self.path("copy.json"))?;
        label.origin.disown(&mut label.uid, self.cluster);
        if let Some(Tail { end, synced, .. }) = tail.filter(|tail| tail.is_of(&label)) {
            let later: CopyLabel = journal::label_after(self, &end, label.uid, synced);
            label = CopyLabel { origin: label.origin, ..later };
        }
        self.path("copy").exists().then_some(label)
    }

    /// Returns whether the directory of a copy exists. This reads no label.
    pub fn has_copy(&self) -> bool {
        self.path("copy").exists()
    }

    /// Records that the HOME had not changed at the time `synced`, so that the copy was equal to
    /// it.
    pub fn touch(&self, synced: SystemTime) -> Result<(), StoreError> {
        let path = self.path("copy.json");
        let touched = fs::File::open(&path).and_then(|file| file.set_modified(synced));
        Ok(touched.at(&path)?)
    }

    /// Starts to update the copy. The agent must not run on this node.
    ///
    /// If the agent has left a HOME here that is newer than the copy, the copy starts from it.
    pub fn receive(&self, uid: u32) -> Result<Receiver, StoreError> {
        self.complete_copy()?;
        Receiver::start(self, uid)
    }

    /// Like [`HomeStore::receive`], for a round that others may follow at once. A small round then
    /// stays in the journal until [`HomeStore::complete_copy`] or any reader of the copy applies
    /// it.
    pub fn receive_deferring(&self, uid: u32) -> Result<Receiver, StoreError> {
        if Tail::read(self).is_none() {
            self.complete_copy()?;
        }
        Receiver::start(self, uid).map(Receiver::deferring)
    }

    /// Opens a state for reading by a [`crate::Source`]: `home`, `copy` or the name of a point.
    pub fn open(&self, state: &str) -> Result<OpenState, StoreError> {
        let lock = self.lock_complete()?;
        let point = match state {
            // Each acknowledgement opens the HOME, and must not read the labels of all points.
            "home" => self.home_point(),
            _ => self.points().into_iter().find(|point| point.name == state),
        };
        let point = point.ok_or_else(|| StoreError::NoState { state: state.into() })?;
        Ok(OpenState { path: self.state_path(state), point, lock: Some(lock) })
    }

    /// Returns the directory of `home`, of `copy` or of the point with this name.
    pub fn state_path(&self, state: &str) -> PathBuf {
        match state {
            "home" => self.home.clone(),
            "copy" => self.path("copy"),
            _ => self.path("points").join(state),
        }
    }

    /// Returns whether the files of the copy lack changes that are in the journal.
    pub fn has_journal(&self) -> bool {
        self.path(journal::COMPLETE).exists()
    }

    /// Applies the changes that were deferred, or that a crash has interrupted.
    pub fn complete_copy(&self) -> Result<(), StoreError> {
        if self.has_journal() { self.recover() } else { Ok(()) }
    }

    /// Like [`HomeStore::lock_shared`], at a moment at which the copy has all its changes.
    pub(crate) fn lock_complete(&self) -> Result<fs::File, StoreError> {
        loop {
            self.complete_copy()?;
            let lock: fs::File = self.lock_shared()?;
            if !self.has_journal() {
                return Ok(lock);
            }
        }
    }

    /// Waits for operations that change the agent's files, and keeps others from starting.
    pub(crate) fn lock_shared(&self) -> Result<fs::File, StoreError> {
        Ok(work::lock(&self.store, fs::File::lock_shared).at(&self.store)?)
    }

    /// Returns a path in the agent's store.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.store.join(name)
    }
}

/// A state that is open for reading. Until this value is dropped, the state does not change, except
/// for a HOME in which the agent runs.
#[derive(Debug)]
pub struct OpenState {
    path: PathBuf,
    point: Point,
    /// None after [`OpenState::unlocking_point`].
    lock: Option<fs::File>,
}

impl OpenState {
    /// Returns the directory of the state.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the uid that owns the files. An earlier agent of this name had another uid.
    pub fn owner(&self) -> u32 {
        match self.point.uid {
            // A new cluster gives the directory itself to root.
            0 => {
                let mut entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
                entries.find_map(|entry| entry.metadata().ok()).map_or(0, |about| about.uid())
            }
            uid => uid,
        }
    }

    /// Returns name, time, generation, size and user id of the state.
    pub fn point(&self) -> &Point {
        &self.point
    }
}

/// Converts a time to milliseconds since 1970.
fn to_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Turns the error of a missing file or directory into success, because the caller deletes it
/// anyway.
fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
