//! Continues a cluster from a backup, on a machine that is no node yet.
//!
//! The machine gets the keys of the voters and becomes the only voter. The other nodes come back by
//! themselves, because they accept its certificate; see `leader/meeting.rs`.

use std::{collections::BTreeMap, fs};

use fleet_client::{Context, Identity};
use fleet_control::{
    auth::pki::{self, Authority},
    backup::{
        Backup,
        catalog::Catalog,
        repository::{Restic, ResticError},
    },
    data_dir::{DataDir, DataDirError, NodeFile, VoterSecrets},
    recovery::{OtherVoter, answering, nodes_of, voters_of},
};
use fleet_core::{
    AcceptHome, Agent, Circumstances, Command, HomeMode, NewVoter, Operation, State, apply,
    recovered,
};
use fleet_host::backup::{SavedHome, download_copies};
use fleet_proto::convert::api::voter;
use fleet_runtime::clock;
use fleet_types::{ClusterId, NodeId, Revision, Timestamp};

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
    /// The HOMEs that this machine has downloaded; none for a backup without HOMEs.
    catalog: Option<Catalog>,
}

/// Lets agents start with their HOMEs of the backup, because the operator has accepted that loss.
///
/// An agent still waits if the backup failed to store its HOME and has no earlier state of it, or
/// if the agent needs its exact HOME and that may be on a node that returns.
fn accept_homes(state: &mut State, catalog: &Catalog, how: &Circumstances) {
    let is_accepted = |agent: &&Agent| {
        let name = agent.id.to_string();
        let may_return = agent.former.is_some_and(|(node, _)| state.nodes().contains_key(&node));
        (catalog.homes.contains_key(&name) || !catalog.failed.contains_key(&name))
            && !(may_return && agent.spec.wants.home.mode() == HomeMode::Exact)
    };
    let agents = state.agents().values().map(Box::as_ref).filter(is_accepted);
    let accepted: Vec<_> = agents.map(|agent| agent.id.clone()).collect();
    for agent in accepted {
        let operation = Operation::AcceptHome(AcceptHome { agent });
        let command = Command { at: how.at, request: None, operation, audit: None };
        apply(state, how.revision.0, &command).expect("the agent exists");
    }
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
        Ok(Self { backup, secrets, cluster, identity, as_voter, node, catalog: None })
    }

    /// Returns the names of the grants that work after the restore, even if they were revoked
    /// since.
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

    /// Downloads the HOMEs of the backup to this machine, which must be no node. `progress` gets
    /// the number of finished HOMEs from time to time.
    ///
    /// # Errors
    /// When a HOME cannot be downloaded or stored.
    pub fn download_homes(
        &mut self,
        restic: &Restic,
        catalog: Catalog,
        progress: impl FnMut(usize),
    ) -> Result<(), ResticError> {
        let state = &self.backup.saved.state;
        let saved = catalog.homes.iter().filter_map(|(name, entry)| {
            let agent = name.parse().ok()?;
            let is_deleted = state.agent(&agent).is_none();
            let snapshot = entry.snapshot.clone();
            Some(SavedHome { agent, snapshot, state: entry.state(), is_deleted })
        });
        download_copies(restic, &self.cluster, &saved.collect::<Vec<_>>(), progress)?;
        self.catalog = Some(catalog);
        Ok(())
    }

    /// Makes this machine the only voter of the cluster, and returns the operator's context.
    ///
    /// Call this only after an operator has confirmed that all voters of the backup are off.
    ///
    /// # Errors
    /// When the machine is a node already, its name is taken, or a file cannot be written.
    pub fn restore(self, data: &DataDir, place: &Place) -> Result<Context, SetupError> {
        let saved = &self.backup.saved;
        // Copies of HOMEs are newer than the backup, so they are accepted.
        let taken = Timestamp(self.backup.description.taken_ms);
        let lost: BTreeMap<NodeId, Timestamp> =
            self.voters().iter().map(|voter| (voter.node, taken)).collect();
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
        let (at, revision) = (clock::now(), Revision(self.node.0));
        let how = Circumstances { lost, at, revision, new_voter: Some(new_voter) };
        let mut state = recovered(&saved.state, &how);
        if let Some(catalog) = &self.catalog {
            accept_homes(&mut state, catalog, &how);
        }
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
