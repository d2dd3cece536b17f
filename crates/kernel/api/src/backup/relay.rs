//! Restores the HOME of one agent, without giving a worker the secrets of the target.

use fleet_control::leader::homes::{
    backups::UpNode,
    copies::{ReadPermit, home_source},
};
use fleet_core::{Agent, State};
use fleet_proto::{
    error::{reason, target_failed},
    host::{DownloadHomeRequest, DownloadHomeResponse, HomeRecipient},
};
use tonic::{Response, Status};

use crate::Api;

impl Api {
    /// Replaces the HOME of `agent` on `node`. For a worker, a voter downloads the HOME.
    pub(super) async fn download(
        &self,
        agent: &Agent,
        node: &mut UpNode,
        request: DownloadHomeRequest,
    ) -> Result<Response<DownloadHomeResponse>, Status> {
        let relays: Vec<UpNode> = self.raft.read(|state| UpNode::voters(&self.identity, state));
        if relays.iter().any(|voter| voter.id == node.id) {
            return node.client.download_home(request).await;
        }
        let mut failure: Status = target_failed("no voter that is up can download for a worker");
        for mut voter in relays {
            let permit: ReadPermit = ReadPermit::default();
            self.copies.permit(&permit, &agent.id, voter.id, node.id);
            let recipient = |state: &State| HomeRecipient {
                node_id: node.id.0,
                peer_address: state
                    .nodes()
                    .get(&node.id)
                    .map(|it| it.address.peer.clone())
                    .unwrap_or_default(),
                source: home_source(state, &self.secrets.agent_token_key, agent, voter.id, node.id),
            };
            let recipient: Option<HomeRecipient> = Some(self.raft.read(recipient));
            match voter
                .client
                .download_home(DownloadHomeRequest { recipient, ..request.clone() })
                .await
            {
                // The download has failed. The next voter may have room, or reach the target.
                Err(status) if reason(&status) == reason(&failure) => {
                    failure = target_failed(voter.failure(&status));
                }
                result => return result,
            }
        }
        Err(failure)
    }
}
