//! Lists the backups at the target, and restores the HOME of one agent from there.

use std::cmp::Reverse;

use fleet_control::{
    backup::{
        catalog::Entry,
        repository::{self, Listing, Restic, ResticError, Stored, short_id},
        retention::indispensable,
        upkeep::with_listed_losses,
    },
    leader::homes::backups::UpNode,
};
use fleet_core::{
    Agent, Desired, Operation, Rejection, State,
    commands::NoteBackupRun,
    model::{BackupChecks, BackupRun, Backups},
    scheduler::pending::waits_for_home,
};
use fleet_proto::{
    convert::{api::timestamp, host::agent_key},
    error::{from_rejection, invalid_field, status, target_failed},
    host::{DownloadHomeRequest, Repository},
    resource,
    v1::{
        self, BackupSoundness, HomeState, ListBackupsResponse, RestoreHomeFromBackupRequest,
        RestoreHomeFromBackupResponse,
    },
};
use fleet_restic::in_background;
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Timestamp, limits::BACKUPS_KEPT_MAX};
use tonic::{Code, Status};

use crate::Api;

async fn with_restic<T: Send + 'static>(
    repository: &Repository,
    act: impl FnOnce(&Restic) -> Result<T, ResticError> + Send + 'static,
) -> Result<T, Status> {
    let repository = repository.clone();
    let done = in_background(|cancelled| act(&Restic::new(repository, cancelled)?)).await;
    done.map_err(|error| target_failed(format!("on the leader, {error}")))
}

/// Lists the snapshots. A target that is down fails the first call within a minute.
fn list(restic: &Restic) -> Result<Listing, ResticError> {
    restic.id()?;
    Listing::read(restic)
}

fn not_found(why: String) -> Status {
    let message = format!("{why}; `fleet-cluster backup list` shows all backups");
    status(Code::NotFound, "BACKUP_NOT_FOUND", message, &[])
}

impl Api {
    async fn backup_record(&self) -> Result<Backups, Status> {
        self.store.read(|state| state.backups().cloned().unwrap_or_default()).await
    }

    /// Lists the snapshots, and records the losses that they show, so that `status` need not wait
    /// for the next backup to name them.
    async fn listing(&self, repository: &Repository) -> Result<Listing, Status> {
        let before: Backups = self.backup_record().await?;
        let listing: Listing = with_restic(repository, list).await?;
        let record: Backups = self.backup_record().await?;
        // An attempt deletes snapshots one by one, and checks the target itself.
        let met_attempt: bool =
            record.revision != before.revision || record.is_due(clock::cluster_now());
        if !met_attempt
            && record.target.location == repository.location
            && let Some(checks) = with_listed_losses(&record, &self.identity.cluster, &listing)
            && let Some(last) = record.last
        {
            tracing::warn!(damage = checks.damage, "the target of the backups is damaged");
            let run: BackupRun = BackupRun { checks: Some(Box::new(checks)), ..last };
            let note: Operation = Operation::NoteBackupRun(NoteBackupRun { run });
            // The caller may need the listing for a restore, also if the note fails.
            if let Err(status) = self.proposer.submit(note).await {
                tracing::warn!(why = status.message(), "could not record the damage");
            }
        }
        Ok(listing)
    }

    pub(super) async fn list_stored(&self) -> Result<ListBackupsResponse, Status> {
        let listing: Listing = self.listing(&self.repository().await?).await?;
        let checks: BackupChecks = self.backup_record().await?.checks;
        let mut backups: Vec<Stored> = listing.backups();
        backups.sort_by_key(|backup| Reverse(backup.time));
        let show = |backup: Stored| -> v1::Backup {
            let is_own = backup.cluster == self.identity.cluster.as_str();
            let is_checked: bool = is_own && backup.serial <= checks.serial;
            let soundness: BackupSoundness = match is_checked {
                _ if backup.is_among(&checks.damaged) || !listing.has_parts(&backup) => {
                    BackupSoundness::Damaged
                }
                _ if is_own && checks.has_unresolved_damage() => BackupSoundness::Suspect,
                true => BackupSoundness::Sound,
                false => BackupSoundness::Unchecked,
            };
            v1::Backup {
                id: short_id(&backup.snapshot),
                create_time: Some(timestamp(backup.time)),
                cluster_id: backup.cluster,
                homes: backup.homes,
                failed_homes: backup.failed,
                soundness: soundness.into(),
                check_time: is_checked.then(|| timestamp(checks.checked)),
            }
        };
        Ok(ListBackupsResponse { backups: backups.into_iter().map(show).collect() })
    }

    /// Returns the short form of `ids`, if an operator may delete all these backups.
    pub(super) async fn deletable(&self, ids: &[String]) -> Result<Vec<String>, Status> {
        if !(1..=BACKUPS_KEPT_MAX as usize).contains(&ids.len()) {
            let why: String = format!("name 1 to {BACKUPS_KEPT_MAX} backups");
            return Err(invalid_field(
                "BACKUP_IDS_INVALID",
                "backup_ids",
                &ids.len().to_string(),
                why,
            ));
        }
        let listing: Listing = self.listing(&self.repository().await?).await?;
        let own: Vec<Stored> = listing.backups_of(&self.identity.cluster);
        let needed: Vec<&Stored> = indispensable(&own, &self.backup_record().await?.checks.damaged);
        let check = |id: &String| -> Result<String, Status> {
            let found: Option<Stored> = listing.backup(id).filter(|it| own.contains(it));
            let backup: Stored = found.ok_or_else(|| {
                not_found(format!("backup_ids: this cluster has no backup \"{id:.64}\""))
            })?;
            if needed.contains(&&backup) {
                let why: String = format!(
                    "backup_ids: {id} is the latest backup, or the latest sound one with all \
                     HOMEs: make a newer one first, with `fleet-cluster backup now`"
                );
                return Err(status(Code::FailedPrecondition, "BACKUP_NEEDED", why, &[]));
            }
            Ok(short_id(&backup.snapshot))
        };
        ids.iter().map(check).collect()
    }

    /// Returns the id of a backup, and the HOME of an agent in it.
    async fn find_home(
        &self,
        repository: &Repository,
        id: &str,
        agent: &AgentId,
    ) -> Result<(String, Entry), Status> {
        let listing = self.listing(repository).await?;
        let backup = match id {
            "" => listing
                .lineage(&self.identity.cluster, &self.backup_record().await?)
                .into_iter()
                .next(),
            id => listing.backup(id),
        };
        let backup = backup.ok_or_else(|| match id {
            "" => not_found("the target has no backup of this cluster".into()),
            id => not_found(format!("backup_id: the target has no backup {id:?}")),
        })?;
        let id = short_id(&backup.snapshot);
        let read = move |restic: &Restic| repository::catalog(restic, &backup);
        let entry = with_restic(repository, read).await?.homes.remove(&agent.to_string());
        if let Some(home) = &entry
            && self.store.read(|state| state.is_of_purged_fleet(&agent.fleet, home.uid)).await?
        {
            return Err(not_found(format!("{agent} in backup {id} belonged to a purged fleet")));
        }
        let entry =
            entry.ok_or_else(|| not_found(format!("backup {id} has no HOME of {agent}")))?;
        Ok((id, entry))
    }

    /// Reads a HOME back if its backup may be damaged, so that the agent does not stop in vain. A
    /// refusal of the whole backup would be wrong, because most damage spares most HOMEs.
    async fn check_unhurt(
        &self,
        repository: &Repository,
        backup: &str,
        agent: &AgentId,
        home: &Entry,
    ) -> Result<(), Status> {
        let checks = self.backup_record().await?.checks;
        if !checks.has_unresolved_damage() && !checks.damaged.iter().any(|it| it == backup) {
            return Ok(());
        }
        let snapshot = home.snapshot.clone();
        let folder = format!("/homes/{agent}");
        let read = with_restic(repository, move |restic| restic.read_back(&snapshot, &folder));
        read.await.map_err(|error| {
            target_failed(format!(
                "backup {backup} is damaged, and its HOME of {agent} cannot be read ({}); the \
                 agent keeps running: choose a sound backup from `fleet-cluster backup list`",
                error.message().replace(char::is_control, "?")
            ))
        })
    }

    /// Returns an agent, and the node that gets its HOME.
    fn destination(&self, state: &State, id: &AgentId) -> Result<(Agent, UpNode), Status> {
        let unknown = || from_rejection(&Rejection::AgentUnknown(id.clone()));
        let agent = state.agent(id).ok_or_else(unknown)?;
        let is_eligible = |node: &UpNode| match &agent.placement {
            Some(placement) => placement.node == node.id,
            // The agent's next node fetches the HOME from any node.
            None => waits_for_home(agent),
        };
        let node = UpNode::all(&self.identity, state).into_iter().find(is_eligible);
        let node = node.ok_or_else(|| {
            let why = format!("agent {id} has no node that is up; see `fleet-cluster agent get`");
            status(Code::FailedPrecondition, "AGENT_NOT_PLACED", why, &[])
        })?;
        Ok((agent.clone(), node))
    }

    pub(super) async fn restore_stored(
        &self,
        request: RestoreHomeFromBackupRequest,
    ) -> Result<RestoreHomeFromBackupResponse, Status> {
        Ok(self.restore_backup(request, 0).await?.1)
    }

    /// Restores a HOME, only once for each `replacement` but 0. Also returns the node of the HOME.
    pub(crate) async fn restore_backup(
        &self,
        request: RestoreHomeFromBackupRequest,
        replacement: u64,
    ) -> Result<(NodeId, RestoreHomeFromBackupResponse), Status> {
        let id = resource::parse_agent("name", &request.name)?;
        let repository = self.repository().await?;
        let (backup_id, entry) = self.find_home(&repository, &request.backup_id, &id).await?;
        let (agent, mut node) = self.store.read(|state| self.destination(state, &id)).await??;
        if let Some((most, refusal)) = self.raft.read(|it| crate::home::home_bound(it, &agent))
            && entry.bytes > most
        {
            return Err(refusal);
        }
        let home_time = Some(timestamp(Timestamp(entry.time_ms)));
        if request.validate_only {
            if agent.desired == Desired::Running {
                self.check_unhurt(&repository, &backup_id, &id, &entry).await?;
            }
            let found = RestoreHomeFromBackupResponse { backup_id, home_time, replaced: None };
            return Ok((node.id, found));
        }
        self.copies.expect_files(&agent);
        let download = DownloadHomeRequest {
            recipient: None,
            replacement,
            repository: Some(repository),
            snapshot: entry.snapshot,
            agent: Some(agent_key(&id)),
            uid: agent.uid,
            bytes: entry.bytes,
            // The leader takes a state of generation 0 for an incomplete one.
            generation: agent.generation.0.max(1),
        };
        let state = self.download(&agent, &mut node, download).await?.into_inner().replaced;
        self.copies.call(node.id);
        let replaced = (!state.is_empty()).then(|| HomeState {
            node: format!("nodes/{}", node.id),
            node_display_name: node.name,
            state,
            ..HomeState::default()
        });
        Ok((node.id, RestoreHomeFromBackupResponse { backup_id, home_time, replaced }))
    }
}
