//! Tries a target from every voter, because each voter may lead later.

use std::time::Duration;

use fleet_control::{
    backup::repository::{Restic, ResticError, open_or_create},
    leader::homes::backups::{NODES_AT_ONCE, UpNode},
};
use fleet_core::{Role, State};
use fleet_proto::{
    error::target_failed,
    host::{CheckRepositoryRequest, CheckRepositoryResponse, Repository},
    problems::ON_OWN_DISK,
};
use fleet_restic::in_background;
use futures::{StreamExt, stream};
use tokio::time::timeout;
use tonic::Status;

use crate::Api;

/// Longest time for the trial of one voter.
const TRIAL_MAX: Duration = Duration::from_secs(120);
const CREATED_BUCKET: &str = "the bucket did not exist, so the cluster has created it with the \
    server's default settings: if you meant another bucket, repeat the command with its name";
const KEEPS_VERSIONS: &str = "the bucket keeps old versions, so purged HOMEs stay there, and \
    deleting backups frees no room: give the bucket a lifecycle rule that expires noncurrent \
    versions";

/// Returns the name of a voter with the result of its trial.
async fn ask(
    mut node: UpNode,
    repository: Repository,
) -> Result<(String, CheckRepositoryResponse), Status> {
    let request = CheckRepositoryRequest { repository: Some(repository) };
    let late = format!("the target did not answer within {} s", TRIAL_MAX.as_secs());
    let answer = timeout(TRIAL_MAX, node.client.check_repository(request)).await;
    match answer.unwrap_or_else(|_| Err(target_failed(late))) {
        Ok(answer) => Ok((node.name, answer.into_inner())),
        Err(status) => Err(target_failed(node.failure(&status))),
    }
}

/// Returns a warning for each voter that is not among the nodes that are `up`.
fn absent_voters(state: &State, up: &[UpNode]) -> Vec<String> {
    let voters = state.nodes().values().filter(|node| node.role == Role::Voter);
    let absent = voters.filter(|node| up.iter().all(|it| it.id != node.id));
    let why = "is down and has not tried the target: repeat the command when the node is back";
    absent.map(|node| format!("node {} {why}", node.name)).collect()
}

impl Api {
    /// Creates the repository if there is none, and lets every voter try it. Returns warnings.
    ///
    /// A location that the cluster has used so far (`is_present`) may be full.
    pub(super) async fn check_target(
        &self,
        repository: &Repository,
        is_present: bool,
        allows_own_disk: bool,
    ) -> Result<Vec<String>, Status> {
        let nodes = self.raft.read(|state| UpNode::voters(&self.identity, state));
        let leader = nodes.iter().find(|node| node.id == self.raft.id());
        let leader = leader.map_or_else(|| self.raft.id().to_string(), |node| node.name.clone());
        let own = repository.clone();
        let opened = in_background(move |cancelled| {
            let restic = Restic::new(own, cancelled)?;
            // A repository in an empty mount point would later pass for the real one.
            if restic.is_on_own_disk() && !allows_own_disk {
                return Err(ResticError::Invalid(ON_OWN_DISK.to_owned()));
            }
            let is_new_bucket = restic.lacks_bucket();
            Ok((open_or_create(&restic)?, restic.keeps_versions(), is_new_bucket))
        });
        let (id, keeps_versions, is_new_bucket) = opened.await.map_err(|error| match error {
            ResticError::WrongPassword => target_failed(
                "the location has a repository with another password: name that password with \
                 --password-file, or choose another location",
            ),
            error => target_failed(format!("on node {leader}, {error}")),
        })?;
        let mut warnings = self.raft.read(|state| absent_voters(state, &nodes));
        warnings.extend(is_new_bucket.then(|| CREATED_BUCKET.to_owned()));
        warnings.extend(keeps_versions.then(|| KEEPS_VERSIONS.to_owned()));
        let calls: Vec<_> = nodes.into_iter().map(|node| ask(node, repository.clone())).collect();
        let mut answers = stream::iter(calls).buffered(NODES_AT_ONCE);
        while let Some(answer) = answers.next().await {
            let (name, answer) = answer?;
            if answer.repository_id != id {
                let why = format!("nodes {name} and {leader} see different repositories there");
                return Err(target_failed(format!("{why}: all nodes must share the folder")));
            }
            if !answer.refused_write.is_empty() {
                let why = format!("the target took no data from {name} ({})", answer.refused_write);
                if !is_present {
                    return Err(target_failed(format!("{why}: mend that, or choose another one")));
                }
                warnings.push(why);
            }
            if answer.is_on_own_disk && !allows_own_disk {
                return Err(target_failed(format!("on node {name}, {ON_OWN_DISK}")));
            }
        }
        Ok(warnings)
    }
}
