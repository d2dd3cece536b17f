//! One attempt to make a backup.

use std::{collections::BTreeSet, mem, slice, time::Duration};

use fleet_core::model::{BackupRun, Backups};
use fleet_proto::{
    convert::api::count,
    host::{BackUpHomesRequest, CheckRepositoryRequest, Repository},
    problems::ON_OWN_DISK,
};
use fleet_restic::{Location, in_background, means_full, means_locked};
use fleet_runtime::clock;
use fleet_types::{AgentId, ClusterId};
use tokio::time::timeout;

use super::{
    UpNode,
    parts::{Part, store_homes},
    sources::Sources,
};
use crate::{
    auth::sealing::{allows_own_disk, open_repository},
    backup::{
        Subject,
        catalog::{Catalog, Entry},
        repository::{self, Content, Listing, Restic, ResticError, Stored, short_id},
        upkeep::Upkeep,
    },
    data_dir::VoterSecrets,
    leader::{Leader, hosting::usage},
};

/// Most times that one attempt stores the HOMEs. Locks, damage and a full target each cost a pass.
const PASSES_MAX: usize = 6;
/// Most HOMEs that a result names, and most characters about the left-out files of each.
const NAMED_MAX: usize = 10;
const LEFT_OUT_CHARS_MAX: usize = 400;
/// Longest time to wait until a voter has checked the target's folder.
const CHECK_MAX: Duration = Duration::from_secs(60);
/// The way out if the retention makes too little room.
const MAKE_ROOM: &str = "if the target lacks room, keep fewer backups with `fleet-cluster backup \
                         to`, or use `fleet-cluster backup delete`";
/// The way out if the repository is gone. An attempt creates none, because a folder that is not
/// mounted looks the same.
const AFTER_EMPTYING: &str = "if the target was emptied, repeat `fleet-cluster backup to`";

/// The catalog of a new backup, while the leader adds the parts.
#[derive(Default)]
struct Draft {
    catalog: Catalog,
    /// The names of the HOMEs that the nodes have stored.
    stored: BTreeSet<String>,
    /// The failures of whole nodes.
    failures: Vec<String>,
    /// A line for each HOME with files that no backup can keep.
    left_out: Vec<String>,
}

impl Draft {
    fn add(&mut self, part: Part, listing: &Listing, sources: &Sources) {
        let Part { node, wanted, answer } = part;
        let found = answer.and_then(|answer| match listing.whole_id(&answer.snapshot) {
            Some(snapshot) => Ok((snapshot, answer.homes)),
            None if answer.snapshot.is_empty() => Ok(("", answer.homes)),
            None => Err(format!("node {node} wrote to another repository; is the folder shared?")),
        });
        let (snapshot, homes) = match found {
            Ok(found) => found,
            Err(why) => {
                self.catalog.failed.extend(wanted.into_iter().map(|name| (name, why.clone())));
                self.failures.push(why);
                return;
            }
        };
        for home in homes {
            let key = home.agent.unwrap_or_default();
            let name = format!("{}/{}", key.fleet, key.agent);
            let Some(state) = home.state else {
                self.catalog.failed.insert(name, format!("on node {node}, {}", home.problem));
                continue;
            };
            self.catalog.add(&name, Entry::new(snapshot, &state), sources.current.contains(&name));
            if !home.left_out.is_empty() {
                self.left_out
                    .push(format!("{name}: {:.LEFT_OUT_CHARS_MAX$}", home.left_out.join("; ")));
            }
            self.stored.insert(name);
        }
    }

    /// Describes the failures; returns an empty text if there are none.
    fn problem(&self) -> String {
        match self.catalog.failed.first_key_value() {
            None => self.failures.first().cloned().unwrap_or_default(),
            Some((name, why)) => match self.catalog.failed.len() - 1 {
                0 => format!("the HOME of {name} is not stored: {why}"),
                more => format!("the HOMEs of {name} and {more} more are not stored: {why}"),
            },
        }
    }
}

/// Sorts lines about HOMEs, and replaces all but the first few by their number.
fn first_few(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    let more: usize = lines.len().saturating_sub(NAMED_MAX);
    lines.truncate(NAMED_MAX);
    lines.extend((more > 0).then(|| format!("{more} more HOMEs")));
    lines
}

struct Attempt<'a> {
    leader: &'a Leader,
    backups: &'a Backups,
    repository: Repository,
    upkeep: Upkeep,
    /// The HOMEs that the new backup has taken over from the previous backup.
    taken_over: Vec<String>,
}

impl Attempt<'_> {
    /// Runs restic on this node.
    async fn restic<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Restic) -> Result<T, ResticError> + Send + 'static,
    ) -> Result<T, String> {
        let repository = self.repository.clone();
        let cluster: ClusterId = self.leader.identity.cluster.clone();
        let done = in_background(move |cancelled| {
            act(&Restic::new(repository, cancelled)?.for_cluster(cluster.as_str()))
        })
        .await;
        done.map_err(|error| self.own_failure(&error))
    }

    fn own_failure(&self, error: &ResticError) -> String {
        let nodes = |state: &fleet_core::State| {
            state.nodes().get(&self.leader.raft.id()).map(|node| node.name.to_string())
        };
        let node: String = self.leader.raft.read(nodes).unwrap_or_default();
        match error {
            ResticError::NoRepository(_) => format!("on node {node}, {error}; {AFTER_EMPTYING}"),
            _ => format!("on node {node}, {error}"),
        }
    }

    /// Runs a step of the upkeep, and retains its findings even if the step fails.
    async fn upkeep<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&mut Upkeep, &Restic) -> Result<T, ResticError> + Send + 'static,
    ) -> Result<T, String> {
        let mut upkeep: Box<Upkeep> = Box::new(self.upkeep.clone());
        let (done, upkeep): (Result<T, ResticError>, Box<Upkeep>) =
            self.restic(move |restic| Ok((step(&mut upkeep, restic), upkeep))).await?;
        self.upkeep = *upkeep;
        done.map_err(|error| self.own_failure(&error))
    }

    /// Returns the entries of the previous backup that the new backup may take over.
    async fn previous_catalog(&self, listing: &Listing) -> Result<Catalog, String> {
        let lineage: Vec<Stored> = listing.lineage(&self.leader.identity.cluster, self.backups);
        let mut catalog =
            self.restic(move |restic| repository::latest_catalog(restic, &lineage)).await?;
        let purged: BTreeSet<String> = self.backups.purged.keys().map(AgentId::to_string).collect();
        // An operator may have removed snapshots with restic.
        let lost = catalog.snapshots().into_iter().filter(|id| listing.whole_id(id).is_none());
        let lost: Vec<String> = lost.map(str::to_owned).collect();
        catalog.homes.retain(|name, it| !purged.contains(name) && !lost.contains(&it.snapshot));
        self.leader.raft.read(|state| {
            let is_purged = |id: AgentId, uid: u32| state.is_of_purged_fleet(&id.fleet, uid);
            catalog.homes.retain(|name, it| !name.parse().is_ok_and(|id| is_purged(id, it.uid)));
        });
        catalog.failed.clear();
        Ok(catalog)
    }

    /// Stores the state and the catalog, and returns the beginning of the snapshot's id.
    async fn store_state(&self, backup: Stored, catalog: Catalog) -> Result<String, String> {
        let Leader { raft, identity, secrets, data_dir, .. } = self.leader.clone();
        // A backup without the latest usage is better than none.
        let _ = usage::commit(self.leader).await;
        // A former leader must not complete a backup, because its successor removes the parts.
        raft.linearize().await.map_err(|_| "the leader has changed".to_owned())?;
        let taken = clock::cluster_now();
        let state = raft.copy_state().await;
        let state = state.map_err(|error| format!("the leader cannot copy its state: {error}"))?;
        // The keys must open the copied state, and must match the recovery code beside them.
        let secrets: VoterSecrets = secrets.snapshot();
        self.restic(move |restic| {
            let (cluster, ca_pem) = (&identity.cluster, identity.ca_pem.as_str());
            let subject =
                Subject { cluster, ca_pem, secrets: &secrets, rules: raft.rules(), taken };
            let content = Content { subject, state, catalog: &catalog };
            repository::complete(restic, &backup, content, &data_dir.join(repository::SCRATCH))
        })
        .await
    }

    /// Stores a backup, and describes it in `run`. Returns the failures of nodes and of HOMEs.
    async fn store(
        &mut self,
        sources: &Sources,
        run: &mut BackupRun,
    ) -> Result<Vec<String>, String> {
        let cluster = &self.leader.identity.cluster;
        let order: BackUpHomesRequest = BackUpHomesRequest {
            repository: Some(self.repository.clone()),
            tags: repository::tags_of_homes(cluster),
            ..Default::default()
        };
        let parts = store_homes(self.leader, sources, &order).await;
        let listing = self.restic(Listing::read).await?;
        self.upkeep.note_losses(&listing);
        let catalog = self.previous_catalog(&listing).await?;
        let mut draft = Draft { catalog, ..Draft::default() };
        parts.into_iter().for_each(|part| draft.add(part, &listing, sources));
        for name in sources.needed.difference(&draft.stored) {
            let why = || "no node that is up has the HOME or a copy".to_owned();
            draft.catalog.failed.entry(name.clone()).or_insert_with(why);
        }
        for name in self.leader.raft.read(|state| sources.purged_since(self.backups, state)) {
            draft.catalog.failed.remove(&name);
        }
        let backup = Stored {
            snapshot: String::new(),
            cluster: cluster.to_string(),
            serial: listing
                .backups_of(cluster)
                .first()
                .map_or(0, |last| last.serial)
                .max(self.backups.checks.serial)
                + 1,
            time: run.began,
            homes: count(draft.catalog.homes.len()),
            failed: count(draft.catalog.failed.len()),
            needs: draft.catalog.snapshots().into_iter().map(str::to_owned).collect(),
        };
        let id: String = short_id(&self.store_state(backup, draft.catalog.clone()).await?);
        self.upkeep
            .replaced
            .extend(Some(mem::replace(&mut run.id, id)).filter(|id| !id.is_empty()));
        run.problem = draft.problem();
        let Catalog { homes, failed, .. } = draft.catalog;
        self.upkeep.home_bytes = Some(homes.values().map(|home| home.bytes).sum());
        self.taken_over = homes.into_keys().filter(|name| !draft.stored.contains(name)).collect();
        run.homes = count(draft.stored.len());
        run.is_complete = failed.is_empty();
        run.left_out = first_few(draft.left_out);
        Ok(draft.failures.into_iter().chain(failed.into_values()).collect())
    }

    /// Describes a new backup that is damaged in spite of a repair.
    fn damage(&self) -> String {
        if self.taken_over.is_empty() {
            return "the target has lost data of the new backup".into();
        }
        format!(
            "the target has lost data of the new backup, and no node could store {} again: bring \
             each HOME back with `fleet-cluster backup restore`, or purge its agent",
            first_few(self.taken_over.clone()).join(", ")
        )
    }

    /// Names a voter on whose own disk the target lies, unless the operator has accepted that.
    async fn own_disk_problem(&self) -> Option<String> {
        let leader: &Leader = self.leader;
        let is_folder: bool = matches!(self.repository.location.parse(), Ok(Location::Folder));
        if !is_folder || allows_own_disk(&leader.secrets.sealing, &self.backups.target) {
            return None;
        }
        // The leader's own view is not enough, because another voter may export the folder.
        let voters: Vec<UpNode> = leader.raft.read(|state| UpNode::voters(&leader.identity, state));
        for mut node in voters {
            let request = CheckRepositoryRequest { repository: Some(self.repository.clone()) };
            let answer = timeout(CHECK_MAX, node.client.check_repository(request)).await;
            if matches!(answer, Ok(Ok(it)) if it.get_ref().is_on_own_disk) {
                return Some(format!("on node {}, {ON_OWN_DISK}", node.name));
            }
        }
        None
    }

    /// Makes the backup, and fills in `run` as it proceeds. An error means no sound backup.
    async fn run(&mut self, run: &mut BackupRun) -> Result<(), String> {
        let leader: &Leader = self.leader;
        let (prepared, mut sources) =
            tokio::join!(self.upkeep(Upkeep::prepare), Sources::gather(leader));
        prepared?;
        let mut has_unlocked: bool = false;
        let mut has_made_room: bool = false;
        for pass in 0..PASSES_MAX {
            if pass > 0 {
                sources = Sources::gather(leader).await;
            }
            let stored: Result<Vec<String>, String> = self.store(&sources, run).await;
            let failures: &[String] = stored.as_deref().unwrap_or_else(slice::from_ref);
            let is_full: bool = failures.iter().any(|it| means_full(it));
            if failures.iter().any(|it| means_locked(it)) && !mem::replace(&mut has_unlocked, true)
            {
                self.restic(Restic::remove_abandoned_locks).await?;
                continue;
            }
            // Damage can be the cause of a failure, so the check follows a failure, too.
            let listing: Listing = match self.upkeep(Upkeep::check).await {
                Ok(Some(listing)) => listing,
                Ok(None) => continue,
                Err(why) if is_full => return Err(format!("the target refuses writes, and {why}")),
                Err(why) => return stored.and(Err(format!("the backup is not read back: {why}"))),
            };
            if is_full {
                let why: &str = stored.as_ref().err().unwrap_or(&run.problem);
                if mem::replace(&mut has_made_room, true) {
                    return Err(format!("{why}; {MAKE_ROOM}"));
                }
                self.upkeep(move |upkeep, restic| upkeep.clean(restic, &listing, true))
                    .await
                    .map_err(|cause| format!("{why}; no room was made: {cause}"))?;
                continue;
            }
            stored?;
            listing.backup(&run.id).ok_or("the target has lost the new backup")?;
            let cleaned: Result<(), String> =
                self.upkeep(move |upkeep, restic| upkeep.clean(restic, &listing, false)).await;
            if let Some(why) = cleaned.err().filter(|_| run.problem.is_empty()) {
                run.problem = format!("old backups are not removed: {why}");
            }
            if let Some(why) = self.upkeep.reserve_failure.take().filter(|_| run.problem.is_empty())
            {
                let why = self.own_failure(&ResticError::Invalid(why));
                run.problem = format!("the reserve at the target is not written: {why}");
            }
            let is_damaged: bool = self.upkeep.record.checks.damaged.contains(&run.id);
            return if is_damaged { Err(self.damage()) } else { Ok(()) };
        }
        Err(format!("the target keeps losing data ({})", self.upkeep.record.checks.damage))
    }
}

/// The backups that this leader's previous attempt has left at a location.
#[derive(Default)]
pub(super) struct Inventory {
    location: String,
    snapshots: BTreeSet<String>,
}

/// Tries to make a backup, and returns the result.
pub(super) async fn run(
    leader: &Leader,
    backups: &Backups,
    inventory: &mut Inventory,
) -> BackupRun {
    let mut run =
        BackupRun { ticket: backups.revision, began: clock::cluster_now(), ..Default::default() };
    let Some(repository) = open_repository(&leader.secrets.sealing, &backups.target) else {
        let problem: String = "the stored credentials do not open; set the target again".into();
        return BackupRun { ended: run.began, problem, ..run };
    };
    let mut upkeep: Upkeep = Upkeep::new(
        leader.identity.cluster.clone(),
        backups.clone(),
        leader.data_dir.join(repository::SCRATCH),
    );
    // An interrupted attempt must leave no inventory, because it may have deleted backups.
    let previous: Inventory = mem::take(inventory);
    if previous.location == backups.target.location {
        upkeep.expected = previous.snapshots;
    }
    let mut attempt: Attempt<'_> =
        Attempt { leader, backups, repository, upkeep, taken_over: Vec::new() };
    if let Err(problem) = Box::pin(attempt.run(&mut run)).await {
        run.problem = problem;
        run.is_complete = false;
    } else if run.is_complete
        && let Some(problem) = Box::pin(attempt.own_disk_problem()).await
    {
        // The backup stays complete, because quick retries would push older backups out.
        run.problem = problem;
    }
    let Upkeep { record, has_pruned, expected, .. } = attempt.upkeep;
    *inventory = Inventory { location: record.target.location, snapshots: expected };
    BackupRun {
        ended: clock::cluster_now(),
        has_pruned,
        checks: Some(Box::new(record.checks)),
        ..run
    }
}
