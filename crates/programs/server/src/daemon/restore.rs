//! Continues a cluster from a backup, on a machine that is no node yet.
//!
//! The machine gets the keys of the voters and becomes the only voter. The other nodes come back by
//! themselves, because they accept its certificate; see `leader/cluster/meeting.rs`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use fleet_client::{Context, Identity};
use fleet_control::{
    auth::{
        pki::{self, Authority},
        sealing::{Sealed, allows_own_disk, seal_credentials},
    },
    backup::{
        Backup,
        catalog::Catalog,
        repository::{Restic, ResticError},
    },
    data_dir::{DataDir, DataDirError, NodeFile, VoterSecrets},
    recovery::{OtherVoter, answering, nodes_of, voters_of},
};
use fleet_core::{
    Circumstances, Command, NewVoter, Operation, State, apply, commands::SetBackupTarget,
    model::BackupTarget, recovered,
};
pub use fleet_host::backup::Downloaded;
use fleet_host::backup::{SavedHome, download_copies, download_each};
use fleet_proto::{convert::api::voter, host::Repository};
use fleet_runtime::clock;
use fleet_types::{AgentId, ClusterId, NodeId, Revision, Timestamp};

use super::setup::{self, Place, SetupError, random_hex};

/// A backup whose keys are open, with the identity of the new voter.
pub struct Restore {
    backup: Backup,
    secrets: VoterSecrets,
    cluster: ClusterId,
    identity: Identity,
    /// The identity with which this machine asks other nodes, which answer only voters.
    as_voter: Identity,
    node: NodeId,
    /// The backup at a target; none for a backup without HOMEs.
    origin: Option<Origin>,
    /// The agents whose HOMEs are not restored.
    missing: BTreeSet<AgentId>,
}

/// The place of a backup at a target.
pub struct Origin {
    /// The location and the credentials that have opened the repository.
    pub repository: Repository,
    /// Id of the snapshot with the state.
    pub snapshot: String,
    /// Set if the operator has chosen this backup.
    pub is_named: bool,
    /// Set if the repository lies on this machine's own disk.
    pub is_on_own_disk: bool,
}

fn saved_homes(catalog: &Catalog) -> Vec<SavedHome> {
    let saved = catalog.homes.iter().filter_map(|(name, entry)| {
        let snapshot: String = entry.snapshot.clone();
        Some(SavedHome { agent: name.parse().ok()?, snapshot, state: entry.state() })
    });
    saved.collect()
}

/// Downloads all HOMEs of a backup below `scratch` as a restore would, and deletes `scratch`.
///
/// Returns the HOMEs that failed, each with the reason. `progress` gets the number of HOMEs with a
/// result, after each HOME.
///
/// # Errors
/// When the target stops answering.
pub fn rehearse(
    restic: &Restic,
    catalog: &Catalog,
    scratch: &Path,
    mut progress: impl FnMut(usize),
) -> Result<BTreeMap<String, String>, ResticError> {
    let mut failed: BTreeMap<String, String> = BTreeMap::new();
    let mut finished: usize = 0;
    download_each(restic, &saved_homes(catalog), scratch, &mut |home, result| {
        failed.extend(result.err().map(|why| (home.agent.to_string(), why)));
        finished += 1;
        progress(finished);
    })?;
    Ok(failed)
}

impl Restore {
    /// Prepares to continue the cluster of `backup`, whose keys are `secrets`.
    ///
    /// # Errors
    /// When the keys cannot be used.
    pub fn new(backup: Backup, secrets: VoterSecrets) -> Result<Self, SetupError> {
        let cluster = backup.description.cluster.parse();
        let cluster: ClusterId = cluster.map_err(|_| SetupError::Backup("cluster id"))?;
        let ca_pem = backup.description.ca_pem.clone();
        let authority =
            Authority::from_pem(cluster.clone(), ca_pem.clone(), secrets.ca_key_pem.clone());
        let node = NodeId(backup.saved.next_revision());
        let (key_pem, request) = pki::request()?;
        let certificate_pem = authority.issue_node(node, &request.parse()?)?;
        let identity =
            Identity { cluster: cluster.clone(), ca_pem, certificate_pem, key_pem, own: None };
        let as_voter = authority.issue_voter(node)?;
        Ok(Self {
            backup,
            secrets,
            cluster,
            identity,
            as_voter,
            node,
            origin: None,
            missing: BTreeSet::new(),
        })
    }

    /// Takes over the erasures, protections and revocations of a later backup of the same cluster.
    pub fn keep_protections_of(&mut self, later: &Backup) {
        self.backup.saved.state.keep_protections_of(&later.saved.state);
    }

    /// Returns the grants that are off after the restore, until an admin confirms them.
    pub fn grants(&self) -> Vec<String> {
        let grants = self.backup.saved.state.grants().values();
        grants.filter(|it| !it.has_expired(clock::now())).map(|it| it.name.to_string()).collect()
    }

    /// Returns whether the restored cluster refuses the certificates of operators.
    pub fn are_certificates_ended(&self) -> bool {
        self.backup.saved.state.cluster().is_some_and(|it| it.certificates_ended.is_some())
    }

    /// Returns the voters of the backup.
    pub fn voters(&self) -> Vec<OtherVoter> {
        voters_of(&self.backup.saved)
    }

    /// Returns the names of all voters that still answer, also of those that got their vote after
    /// the backup.
    pub async fn answering(&self) -> Vec<String> {
        let nodes = nodes_of(&self.backup.saved);
        let answers = answering(&self.as_voter, self.node, &nodes).await;
        answers.into_iter().map(|(voter, _)| voter.name.clone()).collect()
    }

    /// Returns the workers of the backup by name, each with the agents that ran there.
    pub fn workers(&self) -> BTreeMap<String, Vec<AgentId>> {
        let state: &State = &self.backup.saved.state;
        let voters: BTreeSet<NodeId> = self.voters().iter().map(|voter| voter.node).collect();
        let workers = state.nodes().values().filter(|node| !voters.contains(&node.id));
        workers.map(|it| (it.name.to_string(), state.placed_on(it.id).cloned().collect())).collect()
    }

    /// Downloads the HOMEs of the backup to this machine, which must be no node. `progress` gets
    /// the number of HOMEs that are here.
    ///
    /// # Errors
    /// When the target stops answering. The failure of a HOME is part of the result.
    pub fn download_homes(
        &mut self,
        restic: &Restic,
        catalog: &Catalog,
        origin: Origin,
        progress: impl FnMut(usize),
    ) -> Result<Downloaded, ResticError> {
        let agents: BTreeSet<AgentId> = self.backup.saved.state.agents().keys().cloned().collect();
        let saved: Vec<SavedHome> = saved_homes(catalog);
        let mut result: Downloaded =
            download_copies(restic, &self.cluster, saved, &agents, origin.is_named, progress)?;
        for (name, why) in catalog.failed.iter().filter(|it| !catalog.homes.contains_key(it.0)) {
            let agent: Option<AgentId> = name.parse().ok().filter(|it| !result.kept.contains(it));
            result.failed.extend(agent.map(|it| (it, format!("the backup lacks it: {why}"))));
        }
        self.missing = result.failed.keys().cloned().collect();
        self.origin = Some(origin);
        Ok(result)
    }

    /// Returns the location of the backup's own target, if `origin` is only a copy of it on this
    /// machine's disk. New backups there would be lost together with the node.
    pub fn kept_target(&self, origin: &Origin) -> Option<&str> {
        let stored: &str = &self.backup.saved.state.backups()?.target.location;
        (origin.is_on_own_disk && stored != origin.repository.location).then_some(stored)
    }

    /// Returns the state with which the cluster continues.
    fn next_state(&self, how: &Circumstances) -> State {
        let mut state: State = recovered(&self.backup.saved.state, how);
        state.note_restore(how, self.origin.as_ref().map(|origin| origin.snapshot.as_str()));
        state.distrust_credentials();
        let Some(origin) = &self.origin else { return state };
        state.end_links(how.at);
        state.accept_restored_homes(how, &self.missing);
        if self.kept_target(origin).is_some() {
            return state;
        }
        // The location and the credentials in the backup may have been replaced since.
        if let Some(backups) = state.backups().filter(|backups| backups.is_on) {
            let Repository { location, credentials } = origin.repository.clone();
            let Sealed { salt, bytes: sealed } = seal_credentials(
                &self.secrets.sealing,
                &location,
                &credentials.unwrap_or_default(),
                location == backups.target.location
                    && allows_own_disk(&self.secrets.sealing, &backups.target),
            );
            let target: Option<BackupTarget> =
                Some(BackupTarget { location, salt, sealed, ..backups.target.clone() });
            let operation: Operation = Operation::SetBackupTarget(SetBackupTarget { target });
            let command: Command = Command::new(how.at, operation);
            apply(&mut state, how.revision.0, &command).expect("the backup has a cluster");
        }
        state
    }

    /// Makes this machine the only voter of the cluster, and returns the operator's context.
    ///
    /// Call this only after an operator has confirmed that all voters of the backup are off.
    ///
    /// # Errors
    /// When the machine is a node already, its name is taken, or a file cannot be written.
    pub fn restore(self, data: &DataDir, place: &Place) -> Result<Context, SetupError> {
        let saved = &self.backup.saved;
        // Nobody knows when the voters were lost, so their agents may have run until now.
        let at: Timestamp = clock::now();
        let lost: BTreeMap<NodeId, Timestamp> =
            self.voters().iter().map(|voter| (voter.node, at)).collect();
        let mut left = saved.state.nodes().values().filter(|node| !lost.contains_key(&node.id));
        if left.any(|node| node.name == place.name) {
            return Err(SetupError::NameTaken(place.name.clone()));
        }
        let storage = random_hex::<16>();
        let new_voter = NewVoter {
            name: place.name.clone(),
            address: place.address.clone(),
            storage: storage.clone(),
        };
        let revision: Revision = Revision(self.node.0);
        let how = Circumstances { lost, at, revision, new_voter: Some(new_voter) };
        let state: State = self.next_state(&how);
        data.claim()?;
        let raft = data.raft();
        let failed = |source| DataDirError::Io { path: raft.clone(), source };
        if raft.exists() {
            // The directory holds no node, so this is left of an attempt that failed.
            fs::remove_dir_all(&raft).map_err(failed)?;
        }
        saved.found(&raft, self.node, &place.address.peer, &state)?;
        data.save_keys(&self.identity, Some(&self.secrets))?;
        let (profile, recovery) = state
            .cluster()
            .map(|cluster| (cluster.profile, cluster.recovery.number))
            .ok_or(SetupError::Backup("cluster"))?;
        data.save(&NodeFile {
            cluster: self.cluster,
            node: self.node,
            name: place.name.clone(),
            storage,
            address: place.address.clone(),
            listen: place.listen.to_string(),
            voter: true,
            first: false,
            profile,
            members: vec![voter(self.node, &place.address)],
            recovery,
        })?;
        setup::context(data)
    }
}
