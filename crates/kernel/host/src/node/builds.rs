//! Knows which results of builds this node has, which builds run, and which agents wait for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use fleet_home::{BuildFolder, platform};
use fleet_proto::host::SyncBuildsResponse;
use fleet_types::limits::BUILD_UIDS;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The work on one build's folder.
struct Job {
    /// Uid that the build has for itself; none for a removal.
    uid: Option<u32>,
    cancel: CancellationToken,
}

/// The end of a job.
pub(crate) enum Ended {
    /// The result is complete.
    Built,
    /// The build has failed, in these words.
    Failed(String),
    /// The folder is gone, and the build is not to blame. The leader may order it again.
    Removed,
}

/// All maps are by the names of builds.
#[derive(Default)]
struct Table {
    results: BTreeSet<String>,
    jobs: BTreeMap<String, Job>,
    /// Each sender ends with its build, and has the reason of a failure then.
    waiting: BTreeMap<String, watch::Sender<String>>,
    /// The failures that the leader has not heard of.
    failures: BTreeMap<String, String>,
}

/// The builds of this node.
pub(crate) struct Builds(Mutex<Table>);

impl Builds {
    /// Finds the results that earlier daemons have left. This blocks.
    pub(crate) fn open() -> Self {
        let names = BuildFolder::all().into_iter().map(|(name, _)| name);
        let results = names.filter(|name| BuildFolder::of(name).is_complete()).collect();
        Self(Mutex::new(Table { results, ..Table::default() }))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns whether the node has the result of a build.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.table().results.contains(name)
    }

    /// Returns a channel that closes with the next end of a build, and has the reason of a failure
    /// then. Returns none if the node has the result.
    pub(crate) fn watch(&self, name: &str) -> Option<watch::Receiver<String>> {
        let mut table = self.table();
        let is_missing: bool = !table.results.contains(name);
        is_missing.then(|| table.waiting.entry(name.into()).or_default().subscribe())
    }

    /// Begins a build, and returns its uid. Returns none if it has a job, or no uid is free.
    pub(crate) fn begin(&self, name: &str) -> Option<(u32, CancellationToken)> {
        let mut table = self.table();
        let is_free = |uid: &u32| table.jobs.values().all(|job| job.uid != Some(*uid));
        let uid: u32 = BUILD_UIDS.filter(is_free).min()?;
        if table.jobs.contains_key(name) {
            return None;
        }
        let cancel = CancellationToken::new();
        table.jobs.insert(name.into(), Job { uid: Some(uid), cancel: cancel.clone() });
        Some((uid, cancel))
    }

    /// Cancels the job of a build, or else begins a removal and returns true.
    pub(crate) fn begin_removal(&self, name: &str) -> bool {
        let mut table = self.table();
        if let Some(job) = table.jobs.get(name) {
            job.cancel.cancel();
            return false;
        }
        table.results.remove(name);
        table.jobs.insert(name.into(), Job { uid: None, cancel: CancellationToken::new() });
        true
    }

    /// Ends the job of a build, and wakes the agents that wait for the build.
    pub(crate) fn end(&self, name: &str, ended: Ended) {
        let mut table = self.table();
        table.jobs.remove(name);
        let why: String = match ended {
            Ended::Removed => return,
            Ended::Built => {
                table.results.insert(name.into());
                String::new()
            }
            Ended::Failed(why) => {
                table.failures.insert(name.into(), why.clone());
                why
            }
        };
        if let Some(waiting) = table.waiting.remove(name) {
            waiting.send_replace(why);
        }
    }

    /// Returns the report for the leader. This blocks.
    pub(crate) fn report(&self) -> SyncBuildsResponse {
        let mut lost: BTreeSet<String> = self.table().results.clone();
        lost.retain(|name| !BuildFolder::of(name).is_complete());
        let folders: Vec<(String, BuildFolder)> = BuildFolder::all();
        let table: &mut Table = &mut self.table();
        table.results.retain(|name| !lost.contains(name));
        table.waiting.retain(|_, sender| sender.receiver_count() > 0);
        let names = folders.into_iter().map(|(name, _)| name);
        let running = table.jobs.iter().filter(|(_, job)| job.uid.is_some());
        SyncBuildsResponse {
            platform: platform().into(),
            results: table.results.iter().cloned().collect(),
            leftovers: names.filter(|name| !table.results.contains(name)).collect(),
            running: running.map(|(name, _)| name.clone()).collect(),
            awaited: table.waiting.keys().cloned().collect(),
            failures: std::mem::take(&mut table.failures),
        }
    }
}
