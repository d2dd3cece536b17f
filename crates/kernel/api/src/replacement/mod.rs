//! Begins the replacements of HOMEs. `steps.rs` carries them through.
//!
//! A call checks the new HOME before it commits the record, so that a mistake stops no agent.

mod steps;

use fleet_core::{Agent, Operation, Rejection, commands::ReplaceHome, model::NewHome};
use fleet_proto::{
    convert::host::agent_key,
    error::{from_rejection, invalid_field, status},
    host::ListPointsRequest,
    resource,
    v1::{self, ReplaceHomeRequest, UploadHomeRequest},
};
use fleet_types::AgentId;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

pub(crate) use self::steps::keep_carrying;
use crate::{
    Api,
    home::{Archive, LIST_MAX, refused},
};

/// Returns the id of a new replacement. Hosts take 0 for none.
fn new_id() -> u64 {
    rand::random::<u64>().max(1)
}

impl Api {
    async fn check_replaceable(&self, id: &AgentId) -> Result<(), Status> {
        match self.store.read(|state| state.agent(id).map(Agent::is_getting_home)).await? {
            None => Err(from_rejection(&Rejection::AgentUnknown(id.clone()))),
            Some(true) => Err(from_rejection(&Rejection::HomeBeingReplaced(id.clone()))),
            Some(false) => Ok(()),
        }
    }

    /// Returns the origin of the HOME that a request names, if that HOME exists.
    async fn find_new_home(
        &self,
        id: &AgentId,
        request: ReplaceHomeRequest,
    ) -> Result<NewHome, Status> {
        let ReplaceHomeRequest { name, node, state, backup_id, .. } = request;
        if backup_id.is_empty() == state.is_empty() {
            let why = "state either node and state, or backup_id";
            return Err(invalid_field("STATE_INVALID", "state", &state, why));
        }
        if state.is_empty() {
            let check = v1::RestoreHomeFromBackupRequest { name, backup_id, validate_only: true };
            return Ok(NewHome::Backup(Box::pin(self.restore_backup(check, 0)).await?.1.backup_id));
        }
        let from = self.node_id("node", &node).await?;
        let own = self.placed(id).await?.1.node;
        let host = self.raft.read(|state| self.host_of(state, from));
        let mut host = host.ok_or_else(|| from_rejection(&Rejection::NodeUnknown(from)))?;
        let list = host.client.list_points(ListPointsRequest { agent: Some(agent_key(id)) });
        let Ok(Ok(listed)) = timeout(LIST_MAX, list).await else {
            let why = format!("{} does not answer: choose a state on another node", host.name);
            return Err(status(Code::Unavailable, "HOME_NOT_FETCHED", why, &[]));
        };
        let is_current = from == own && state == "home";
        if is_current || !listed.get_ref().points.iter().any(|point| point.name == state) {
            let why = format!(
                "{} has no earlier state \"{state:.64}\": see `fleet-cluster agent home list {id}`",
                host.name
            );
            return Err(refused("HOME_NOT_CHANGED", why, id));
        }
        Ok(NewHome::State(from, state))
    }

    /// Carries out `HomeService.ReplaceHome`.
    pub(crate) async fn begin_replacement(
        &self,
        request: ReplaceHomeRequest,
    ) -> Result<(), Status> {
        let agent = resource::parse_agent("name", &request.name)?;
        if self.store.is_done(&request.request_id, &request).await? {
            return Ok(());
        }
        self.check_replaceable(&agent).await?;
        if request.validate_only && request.state.is_empty() && request.backup_id.is_empty() {
            return Ok(());
        }
        let source = self.find_new_home(&agent, request.clone()).await?;
        let begin =
            Operation::ReplaceHome(ReplaceHome { agent, id: new_id(), source, starts: false });
        if request.validate_only {
            return self.proposer.check_readable(&begin);
        }
        self.store.change(&request.request_id, &request, begin).await.map(drop)
    }

    /// Carries out `HomeService.UploadHome`, and returns the number of files.
    pub(crate) async fn begin_upload(
        &self,
        mut parts: Streaming<UploadHomeRequest>,
    ) -> Result<u64, Status> {
        let missing = || Status::invalid_argument("the first message must name the agent");
        let first = parts.message().await?.ok_or_else(missing)?;
        let name = resource::parse_agent("name", &first.name)?;
        self.check_replaceable(&name).await?;
        let (agent, mut host) = self.placed(&name).await?;
        let archive = stream::iter([Ok(first.data)]).chain(parts.map_ok(|part| part.data));
        let id = new_id();
        let unpacked = self.send_archive(&agent, &mut host, Archive(archive.boxed()), id).await?;
        let (now, host_now) = self.placed(&name).await?;
        if (now.uid, host_now.node) != (agent.uid, host.node) {
            let why = format!("agent {name} left {} during the upload: import again", host.name);
            return Err(refused("HOME_NOT_CHANGED", why, &name));
        }
        let begin = ReplaceHome { agent: name, id, source: NewHome::Upload, starts: first.start };
        self.proposer.submit(Operation::ReplaceHome(begin)).await?;
        Ok(unpacked.entries)
    }
}
