//! One attempt to make a backup.

use std::collections::BTreeSet;

use fleet_core::model::{BackupRun, Backups};
use fleet_proto::{
    convert::api::count,
    host::{BackUpHomesRequest, BackUpHomesResponse, Repository},
};
use fleet_restic::in_background;
use fleet_runtime::clock;
use fleet_types::AgentId;
use futures::{StreamExt, stream};

use super::{NODES_AT_ONCE, UpNode, sources::Sources};
use crate::{
    auth::sealing::open_repository,
    backup::{
        Subject,
        catalog::{Catalog, Entry},
        repository::{self, Content, Listing, Restic, ResticError, Stored, short_id},
        retention::kept,
    },
    leader::Leader,
};

/// Time between two prunes, in milliseconds. A prune rewrites parts of the repository.
const PRUNE_PAUSE_MS: u64 = 24 * 3_600_000;

/// The answer of a node, or its failure in words.
struct Part {
    node: String,
    /// The names of the HOMEs that the node was to store.
    wanted: Vec<String>,
    answer: Result<BackUpHomesResponse, String>,
}

/// The catalog of a new backup, while the leader adds the parts.
struct Draft {
    catalog: Catalog,
    /// The names of the HOMEs that the nodes have stored.
    stored: BTreeSet<String>,
    /// The failures of whole nodes.
    failures: Vec<String>,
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

struct Attempt<'a> {
    leader: &'a Leader,
    backups: &'a Backups,
    repository: Repository,
}

impl Attempt<'_> {
    /// Runs restic on this node.
    async fn restic<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Restic) -> Result<T, ResticError> + Send + 'static,
    ) -> Result<T, String> {
        let repository = self.repository.clone();
        let done = in_background(|cancelled| act(&Restic::new(repository, cancelled)?)).await;
        done.map_err(|error| {
            let nodes = |state: &fleet_core::State| {
                state.nodes().get(&self.leader.raft.id()).map(|node| node.name.to_string())
            };
            format!("on node {}, {error}", self.leader.raft.read(nodes).unwrap_or_default())
        })
    }

    /// Lets all nodes store their HOMEs.
    async fn store_homes(&self, sources: &Sources) -> Vec<Part> {
        let identity = &self.leader.identity;
        let nodes = self.leader.raft.read(|state| UpNode::all(identity, state));
        let ask = |mut node: UpNode| {
            let homes = sources.wanted.get(&node.id).cloned().unwrap_or_default();
            let keys = homes.iter().filter_map(|home| home.agent.as_ref());
            let wanted = keys.map(|key| format!("{}/{}", key.fleet, key.agent)).collect();
            let request = BackUpHomesRequest {
                repository: Some(self.repository.clone()),
                node_name: node.name.clone(),
                tags: repository::tags_of_homes(&identity.cluster),
                homes,
            };
            async move {
                let answer = node.client.back_up_homes(request).await;
                let answer = answer.map(|it| it.into_inner()).map_err(|it| node.failure(&it));
                Part { node: node.name, wanted, answer }
            }
        };
        let calls: Vec<_> = nodes.into_iter().map(ask).collect();
        stream::iter(calls).buffer_unordered(NODES_AT_ONCE).collect().await
    }

    /// Returns the entries of the previous backup that the new backup may take over.
    async fn previous_catalog(&self, listing: &Listing) -> Result<Catalog, String> {
        let previous = listing.backups_of(&self.leader.identity.cluster).into_iter().next();
        let Some(previous) = previous else { return Ok(Catalog::default()) };
        let mut catalog = self.restic(move |restic| repository::catalog(restic, &previous)).await?;
        let purged: BTreeSet<String> = self.backups.purged.keys().map(AgentId::to_string).collect();
        // An operator may have removed snapshots with restic.
        let lost = catalog.snapshots().into_iter().filter(|id| listing.whole_id(id).is_none());
        let lost: Vec<String> = lost.map(str::to_owned).collect();
        catalog.homes.retain(|name, it| !purged.contains(name) && !lost.contains(&it.snapshot));
        catalog.failed.clear();
        Ok(catalog)
    }

    /// Stores the state and the catalog, and returns the beginning of the snapshot's id.
    async fn store_state(&self, backup: Stored, catalog: Catalog) -> Result<String, String> {
        let Leader { raft, identity, secrets, data_dir, .. } = self.leader.clone();
        // A former leader must not complete a backup, because its successor removes the parts.
        raft.linearize().await.map_err(|_| "the leader has changed".to_owned())?;
        let taken = clock::now();
        let state = raft.copy_state().await;
        let state = state.map_err(|error| format!("the leader cannot copy its state: {error}"))?;
        self.restic(move |restic| {
            let (cluster, ca_pem) = (&identity.cluster, identity.ca_pem.as_str());
            let subject =
                Subject { cluster, ca_pem, secrets: &secrets, rules: raft.rules(), taken };
            let content = Content { subject, state, catalog: &catalog };
            repository::complete(restic, &backup, content, &data_dir.join("backup"))
        })
        .await
    }

    /// Removes the backups that the retention does not name. Returns whether it pruned, too.
    async fn clean(&self, listing: Listing, new: Stored) -> Result<bool, String> {
        let cluster = self.leader.identity.cluster.clone();
        let retention = self.backups.target.retention;
        let is_prune_due = self.backups.pruned.0.abs_diff(clock::now().0) >= PRUNE_PAUSE_MS;
        self.restic(move |restic| {
            let backups = [vec![new], listing.backups_of(&cluster)].concat();
            let unneeded = listing.unneeded(&cluster, &kept(&backups, retention));
            repository::forget(restic, &unneeded)?;
            let prunes = is_prune_due && !unneeded.is_empty();
            if prunes {
                repository::prune(restic)?;
            }
            Ok(prunes)
        })
        .await
    }

    /// Makes the backup, and fills in `run` as it proceeds.
    async fn run(&self, run: &mut BackupRun) -> Result<(), String> {
        let cluster = &self.leader.identity.cluster;
        let (unlocked, sources) =
            tokio::join!(self.restic(repository::remove_stale_locks), Sources::gather(self.leader));
        unlocked?;
        let parts = self.store_homes(&sources).await;
        let listing = self.restic(Listing::read).await?;
        let catalog = self.previous_catalog(&listing).await?;
        let mut draft = Draft { catalog, stored: BTreeSet::new(), failures: Vec::new() };
        parts.into_iter().for_each(|part| draft.add(part, &listing, &sources));
        for name in sources.needed.difference(&draft.stored) {
            let why = || "no node that is up has the HOME or a copy".to_owned();
            draft.catalog.failed.entry(name.clone()).or_insert_with(why);
        }
        let backup = Stored {
            snapshot: String::new(),
            cluster: cluster.to_string(),
            serial: listing.backups_of(cluster).first().map_or(0, |last| last.serial) + 1,
            time: run.began,
            homes: count(draft.catalog.homes.len()),
            failed: count(draft.catalog.failed.len()),
            needs: draft.catalog.snapshots().into_iter().map(str::to_owned).collect(),
        };
        run.problem = draft.problem();
        run.id = short_id(&self.store_state(backup.clone(), draft.catalog).await?);
        run.homes = count(draft.stored.len());
        run.is_complete = backup.failed == 0;
        if run.is_complete {
            let cleaned = self.clean(listing, backup).await;
            run.has_pruned =
                cleaned.map_err(|why| format!("old backups are not removed: {why}"))?;
        }
        Ok(())
    }
}

/// Tries to make a backup, and returns the result.
pub(super) async fn run(leader: &Leader, backups: &Backups) -> BackupRun {
    let mut run = BackupRun { ticket: backups.revision, began: clock::now(), ..Default::default() };
    let done = match open_repository(&leader.agent_token_key, &backups.target) {
        Some(repository) => Attempt { leader, backups, repository }.run(&mut run).await,
        None => Err("the stored credentials do not open; set the target again".into()),
    };
    if let Err(problem) = done {
        run.problem = problem;
    }
    BackupRun { ended: clock::now(), ..run }
}
